//! A small S3 server for trying things out: `cargo run --example s3-server -- DIR [HOST:PORT]`. The folders of the directory are
//! its buckets. Its keys are in `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`.

#[path = "../tests/namespaces/support/s3.rs"]
mod s3;

use std::io::Write;
use std::path::PathBuf;

#[tokio::main]
async fn main() -> std::io::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let dir = PathBuf::from(arguments.next().unwrap_or_else(|| "s3-buckets".to_string()));
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:9000".to_string());
    let key = |name: &str, otherwise: &str| std::env::var(name).unwrap_or_else(|_| otherwise.to_string());
    let id = key("AWS_ACCESS_KEY_ID", s3::KEYS.0);
    let secret = key("AWS_SECRET_ACCESS_KEY", s3::KEYS.1);
    std::fs::create_dir_all(&dir)?;
    let listener = tokio::net::TcpListener::bind(&address).await?;
    writeln!(
        std::io::stdout(),
        "the buckets of {} are at http://{address}, with the key {id}",
        dir.display()
    )?;
    s3::serve(listener, dir, (&id, &secret)).await;
    Ok(())
}

//! Makes Rust of `proto/`. The compiler for it is a library, so nothing has to be installed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_imports(true).include_source_info(true).open_file("log/v1/log.proto")?;
    // What servers tell clients that ask for the service's description.
    let description = std::path::PathBuf::from(std::env::var("OUT_DIR")?).join("log.v1.bin");
    std::fs::write(description, compiler.encode_file_descriptor_set())?;
    tonic_prost_build::configure().bytes(".log.v1.Record").compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}

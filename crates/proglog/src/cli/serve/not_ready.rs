//! Answers clients while the node opens.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;

/// Time for a question to a node that does not serve yet.
const PUT_OFF_TIME: Duration = Duration::from_secs(1);

/// Tells everybody that the node does not serve yet, until nobody listens to that any more.
pub(super) async fn put_off(listener: &TcpListener, has_handshake: bool) {
    const NOT_YET: &str = "the node is not ready: it opens its logs, or waits for a cluster to join";
    loop {
        let Ok((mut stream, _)) = listener.accept().await else { continue };
        if has_handshake {
            // Clients try again after a closed connection, and not after a wrong handshake.
            continue;
        }
        tokio::spawn(timeout(PUT_OFF_TIME, async move {
            // An answer before the question would be lost with it.
            let mut asked = [0; 4096];
            let _asked = stream.read(&mut asked).await;
            // Clients of Kafka would take the answer for a length, and those of HTTP/2 for a frame. They come again.
            if !asked[0].is_ascii_alphabetic() || asked.starts_with(b"PRI ") {
                return;
            }
            let head =
                "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nConnection: close";
            // Clients of the schema registry read the last two fields.
            let body = format!(r#"{{"error":"{NOT_YET}","error_code":503,"message":"{NOT_YET}"}}"#);
            let answer = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            let _heard = stream.write_all(answer.as_bytes()).await;
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_that_starts_speaks_http_only_to_clients_of_http() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move { put_off(&listener, false).await });
        for (question, expected) in
            [("GET / HTTP/1.1\r\n\r\n", "HTTP"), ("\0\0\0\x0a\0\x12", ""), ("PRI * HTTP/2.0", "")]
        {
            let (mut stream, mut answer) =
                (tokio::net::TcpStream::connect(address).await.unwrap(), String::new());
            stream.write_all(question.as_bytes()).await.unwrap();
            stream.read_to_string(&mut answer).await.unwrap();
            assert_eq!(answer.get(..4).unwrap_or(&answer), expected);
            if expected == "HTTP" {
                let body = answer.split_once("\r\n\r\n").unwrap().1;
                let body: serde_json::Value = serde_json::from_str(body).unwrap();
                assert!(body["error"].as_str().unwrap().contains("not ready"));
                assert_eq!((body["error_code"].as_u64(), &body["message"]), (Some(503), &body["error"]));
            }
        }
    }
}

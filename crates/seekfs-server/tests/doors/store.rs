//! A real S3 server, and a line to it that counts bytes and can go wrong.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::s3_server;

/// What is wrong with a line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fault {
    #[default]
    None,
    /// Each request takes 200 ms.
    Slow,
    /// Connections end at once.
    Away,
    /// Requests are taken, and never answered.
    Silent,
    /// Long answers have a wrong bit.
    Lying,
    /// Requests get this status and code.
    Refusing(u16, &'static str),
}

#[derive(Default)]
struct State {
    fault: Mutex<Fault>,
    bytes: AtomicU64,
    requests: Mutex<Vec<String>>,
    last_head: Mutex<String>,
}

/// Passes connections on to a server.
pub(crate) struct Line {
    pub(crate) url: String,
    state: Arc<State>,
}

impl Line {
    pub(crate) fn to(server: SocketAddr) -> Line {
        let (listener, state) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<State>::default());
        let line =
            Line { url: format!("http://{}", listener.local_addr().unwrap()), state: Arc::clone(&state) };
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let Ok(server) = TcpStream::connect(server) else { continue };
                for (from, to, is_request) in [(&client, &server, true), (&server, &client, false)] {
                    let (from, to, state) =
                        (from.try_clone().unwrap(), to.try_clone().unwrap(), Arc::clone(&state));
                    thread::spawn(move || state.pass_on(from, to, is_request));
                }
            }
        });
        line
    }

    pub(crate) fn set(&self, fault: Fault) {
        *self.state.fault.lock().unwrap() = fault;
    }

    /// Bytes that the server has sent since the last call.
    pub(crate) fn take_bytes(&self) -> u64 {
        self.state.bytes.swap(0, Ordering::Relaxed)
    }

    /// The beginning of the last request.
    pub(crate) fn last_head(&self) -> String {
        self.state.last_head.lock().unwrap().clone()
    }

    /// Method and target of the requests since the last call.
    pub(crate) fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.state.requests.lock().unwrap())
    }
}

impl State {
    fn pass_on(&self, mut from: TcpStream, mut to: TcpStream, is_request: bool) {
        let mut buffer = vec![0; 256 << 10];
        let _closed = to.set_nodelay(true);
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let fault = *self.fault.lock().unwrap();
            match (fault, is_request) {
                (Fault::Away, _) => break,
                (Fault::Silent, _) => continue,
                (Fault::Slow, true) => thread::sleep(Duration::from_millis(200)),
                (Fault::Lying, false) if length > 2000 => buffer[length - 1] ^= 1,
                _ => {}
            }
            if !is_request {
                self.bytes.fetch_add(length as u64, Ordering::Relaxed);
            } else if let Some((request, headers)) =
                String::from_utf8_lossy(&buffer[..length.min(2000)]).split_once(" HTTP/1.1\r\n")
            {
                self.requests.lock().unwrap().push(request.to_string());
                *self.last_head.lock().unwrap() = format!("{request}\n{headers}");
            }
            if let Fault::Refusing(status, code) = fault {
                let xml = format!("<Error><Code>{code}</Code><Region>eu-west-1</Region></Error>");
                let _closed = write!(from, "HTTP/1.1 {status} No\r\nConnection: close\r\n\r\n{xml}");
                break;
            }
            if to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        let _closed = (to.shutdown(Shutdown::Both), from.shutdown(Shutdown::Both));
    }
}

/// Serves the folders of a directory as buckets, until the tests end.
pub(crate) fn start_s3(dir: &Path) -> Line {
    let (listener, dir) = (TcpListener::bind("127.0.0.1:0").unwrap(), dir.to_path_buf());
    let line = Line::to(listener.local_addr().unwrap());
    listener.set_nonblocking(true).unwrap();
    thread::spawn(move || {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            s3_server::serve(tokio::net::TcpListener::from_std(listener).unwrap(), dir, s3_server::KEYS)
                .await;
        });
    });
    line
}

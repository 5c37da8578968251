//! Requests and answers by the codec of another project.

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::running::Running;

/// A message with these fields.
macro_rules! with {
    ($type:ty $(, $field:ident: $value:expr)*) => {{
        #[allow(unused_mut)]
        let mut message = <$type>::default();
        $(message.$field = $value;)*
        message
    }};
}

/// A list of one such message.
macro_rules! one {
    () => { vec![Default::default()] };
    ($($message:tt)*) => { vec![$crate::kafka::wire::with!($($message)*)] };
}

pub(crate) use {one, with};

pub(crate) fn name<T: From<StrBytes>>(name: &str) -> T {
    StrBytes::from_string(name.to_string()).into()
}

pub(crate) async fn connect(running: &Running) -> TcpStream {
    TcpStream::connect(running.address()).await.unwrap()
}

async fn write(stream: &mut TcpStream, frame: &[u8]) -> Option<()> {
    stream.write_all(&[&(frame.len() as u32).to_be_bytes(), frame].concat()).await.ok()
}

async fn read(stream: &mut TcpStream) -> Option<Bytes> {
    let mut answer = vec![0; stream.read_u32().await.ok()? as usize];
    stream.read_exact(&mut answer).await.ok()?;
    Some(answer.into())
}

/// `None` if the server closes the connection.
pub(crate) async fn exchange(stream: &mut TcpStream, frame: &[u8]) -> Option<Bytes> {
    write(stream, frame).await?;
    read(stream).await
}

pub(crate) async fn send<R: Request>(stream: &mut TcpStream, version: i16, request: &R) -> Option<()> {
    let mut frame = BytesMut::new();
    let header = with!(RequestHeader, request_api_key: R::KEY, request_api_version: version);
    header.encode(&mut frame, R::header_version(version)).unwrap();
    request.encode(&mut frame, version).unwrap();
    write(stream, &frame).await
}

pub(crate) async fn hear<R: Request>(stream: &mut TcpStream, version: i16) -> Option<R::Response> {
    let mut answer = read(stream).await?;
    ResponseHeader::decode(&mut answer, R::Response::header_version(version)).unwrap();
    Some(R::Response::decode(&mut answer, version).unwrap())
}

pub(crate) async fn ask<R: Request>(
    stream: &mut TcpStream,
    version: i16,
    request: &R,
) -> Option<R::Response> {
    send(stream, version, request).await?;
    hear::<R>(stream, version).await
}

/// Asks on a connection of its own.
pub(crate) async fn call<R: Request>(address: &str, version: i16, request: R) -> R::Response {
    ask(&mut TcpStream::connect(address).await.unwrap(), version, &request).await.unwrap()
}

//! A network in memory, for tests.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use proglog_wire::socket::BoxStream;
use proglog_wire::threads::lock;
use tokio::sync::mpsc;

use super::net::Net;

/// What a connection holds that nobody has read.
const WINDOW_BYTES: usize = 64 << 10;

/// Addresses that are listened to.
#[derive(Clone, Default)]
pub(crate) struct Memory(Arc<Mutex<HashMap<String, mpsc::UnboundedSender<BoxStream>>>>);

impl Memory {
    /// Takes connections to an address, until the receiver is dropped.
    pub(crate) fn listen(&self, address: &str) -> mpsc::UnboundedReceiver<BoxStream> {
        let (connections, accepted) = mpsc::unbounded_channel();
        lock(&self.0).insert(address.to_string(), connections);
        accepted
    }
}

impl Net for Memory {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        let (here, there) = tokio::io::duplex(WINDOW_BYTES);
        let connected = match lock(&self.0).get(address) {
            Some(listener) if listener.send(Box::new(there)).is_ok() => Ok(Box::new(here) as BoxStream),
            _ => Err(io::ErrorKind::ConnectionRefused.into()),
        };
        std::future::ready(connected).boxed()
    }
}

//! The connection of one thread to a daemon of seekfs.

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pyo3::exceptions::{PyConnectionError, PyValueError};
use pyo3::import_exception;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use rustix::net::RecvFlags;
use ureq::http::Response;
use ureq::tls::{Certificate, ClientCert, PemItem, PrivateKey, RootCerts, TlsConfig};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, RustlsConnector, Transport,
};
use ureq::{Agent, Body};

use crate::buffer::Target;
use crate::failure::{Failure, Result};
use crate::handle::{Handle, Noun};
use crate::signals::{self, PAUSE, interruptible};

import_exception!(lsfs._errors, InvalidCertificate);

thread_local! {
    /// What a handler of a signal has raised. The layers between socket and caller keep only its words.
    static RAISED: Cell<Option<Failure>> = const { Cell::new(None) };
}

fn raised(failure: Failure) -> io::Error {
    RAISED.set(Some(failure));
    io::Error::other("interrupted")
}

/// Makes sockets that give up after this much silence.
#[derive(Debug)]
struct Sockets(Duration);

impl Connector for Sockets {
    type Out = Socket;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> std::result::Result<Option<Socket>, ureq::Error> {
        let (addresses, patience) = (details.addrs.to_vec(), self.0);
        let connect = move || {
            let none = Err(io::ErrorKind::AddrNotAvailable.into());
            Ok(addresses
                .iter()
                .fold(none, |made, address| made.or_else(|_| TcpStream::connect_timeout(address, patience))))
        };
        let stream = interruptible(connect).map_err(raised)??;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PAUSE))?;
        stream.set_write_timeout(Some(PAUSE))?;
        let buffers =
            LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size());
        Ok(Some(Socket { stream, buffers, patience, looked: Instant::now() }))
    }
}

/// A socket that looks for signals while it waits.
#[derive(Debug)]
struct Socket {
    stream: TcpStream,
    buffers: LazyBuffers,
    patience: Duration,
    looked: Instant,
}

impl Socket {
    fn transfer(
        &mut self,
        mut once: impl FnMut(&TcpStream, &mut LazyBuffers) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let begun = Instant::now();
        loop {
            if self.looked.elapsed() >= PAUSE {
                signals::check().map_err(raised)?;
                self.looked = Instant::now();
            }
            match once(&self.stream, &mut self.buffers) {
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                done => return done,
            }
            if begun.elapsed() > self.patience {
                return Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("it was silent for {:?}", self.patience),
                ));
            }
        }
    }
}

impl Transport for Socket {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, _: NextTimeout) -> std::result::Result<(), ureq::Error> {
        let mut sent = 0;
        while sent < amount {
            sent += self.transfer(|mut stream, buffers| stream.write(&buffers.output()[sent..amount]))?;
        }
        Ok(())
    }

    fn await_input(&mut self, _: NextTimeout) -> std::result::Result<bool, ureq::Error> {
        let count = self.transfer(|mut stream, buffers| stream.read(buffers.input_append_buf()))?;
        self.buffers.input_appended(count);
        Ok(count > 0)
    }

    fn is_open(&mut self) -> bool {
        let peeked = rustix::net::recv(&self.stream, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT);
        peeked.is_err_and(|error| error == rustix::io::Errno::AGAIN)
    }
}

fn certificates(pem: &[u8]) -> Vec<Certificate<'static>> {
    let certificate =
        |item| if let Ok(PemItem::Certificate(certificate)) = item { Some(certificate) } else { None };
    ureq::tls::parse_pem(pem).filter_map(certificate).collect()
}

#[pyclass(frozen, module = "lsfs._lsfs")]
pub(crate) struct Connection {
    agent: Handle<Agent>,
    url: String,
    token: Option<String>,
}

impl Connection {
    fn failure(&self, error: impl Into<ureq::Error>) -> Failure {
        let error = error.into().into_io();
        let text = format!("could not ask {}: {error}", self.url);
        RAISED.take().unwrap_or_else(|| match error.kind() {
            kind @ (io::ErrorKind::ConnectionRefused | io::ErrorKind::TimedOut) => {
                io::Error::new(kind, text).into()
            }
            _ => match error.get_ref().and_then(|cause| cause.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(_)) => InvalidCertificate::new_err(text).into(),
                _ => PyConnectionError::new_err(text).into(),
            },
        })
    }

    fn ask(&self, route: &str, body: Option<&[u8]>) -> Result<Response<Body>> {
        let mut request = ureq::http::Request::builder().uri(format!("{}{route}", self.url));
        if let Some(token) = &self.token {
            request = request.header("Authorization", format!("Bearer {token}"));
        }
        let agent = self.agent.get()?;
        let answer = match body {
            Some(body) => request
                .method("POST")
                .header("Content-Type", "application/json")
                .body(body)
                .map(|request| agent.run(request)),
            None => request.body(()).map(|request| agent.run(request)),
        };
        answer
            .map_err(|error| PyValueError::new_err(format!("{}: {error}", self.url)))?
            .map_err(|error| self.failure(error))
    }

    /// Reads a body of this very length. Its end gives the socket back for the next request.
    fn fill(&self, answer: Response<Body>, target: &mut [u8]) -> Result<()> {
        let mut body = answer.into_body().into_reader();
        match body.read_exact(target).and_then(|()| body.read(&mut [0])) {
            Ok(0) => Ok(()),
            Ok(_) => Err(self.failure(io::Error::other("the answer is too long"))),
            Err(error) => Err(self.failure(error)),
        }
    }

    fn whole<'py>(&self, py: Python<'py>, mut answer: Response<Body>) -> Result<Bound<'py, PyBytes>> {
        match answer.body().content_length().and_then(|len| isize::try_from(len).ok()) {
            Some(len) => {
                Ok(PyBytes::new_with(
                    py,
                    len as usize,
                    |target| Ok(py.detach(|| self.fill(answer, target))?),
                )?)
            }
            None => {
                let read = py.detach(|| answer.body_mut().with_config().limit(1 << 30).read_to_vec());
                Ok(PyBytes::new(py, &read.map_err(|error| self.failure(error))?))
            }
        }
    }
}

#[pymethods]
impl Connection {
    /// `roots` and `identity` are PEM: the certificates to trust, and this client's own with its key.
    #[new]
    fn new(
        url: String,
        token: Option<String>,
        patience: f64,
        roots: &[u8],
        identity: &[u8],
    ) -> Result<Connection> {
        let wrong = |reason: String| Failure::from(PyValueError::new_err(reason));
        let patience =
            Duration::try_from_secs_f64(patience).map_err(|error| wrong(format!("timeout: {error}")))?;
        let key = (!identity.is_empty()).then(|| PrivateKey::from_pem(identity)).transpose();
        let key = key.map_err(|error| wrong(format!("key_file: {error}")))?;
        #[allow(deprecated, reason = "servers use ring, too; the other provider needs cmake")]
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .root_certs(RootCerts::new_with_certs(&certificates(roots)))
            .client_cert(key.map(|key| ClientCert::new_with_certs(&certificates(identity), key)));
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .proxy(None)
            .max_redirects(0)
            .tls_config(tls.build());
        let agent = Agent::with_parts(
            config.build(),
            Sockets(patience).chain(RustlsConnector::default()),
            DefaultResolver::default(),
        );
        Ok(Connection { agent: Handle::new(Noun("connection", "another"), url.as_ref(), agent), url, token })
    }

    #[getter]
    fn is_inherited(&self) -> bool {
        self.agent.is_inherited()
    }

    /// Returns the status and the body. With JSON it is a POST. A target is filled in place of the body, if all went well.
    fn request<'py>(
        &self,
        py: Python<'py>,
        route: &str,
        json: Option<&[u8]>,
        target: Option<Target>,
    ) -> Result<(u16, Bound<'py, PyBytes>)> {
        let answer = py.detach(|| self.ask(route, json))?;
        let status = answer.status();
        let Some(mut target) = target.filter(|_| status.is_success()) else {
            return Ok((status.as_u16(), self.whole(py, answer)?));
        };
        let bytes = target.bytes();
        py.detach(|| self.fill(answer, bytes))?;
        Ok((status.as_u16(), PyBytes::new(py, &[])))
    }
}

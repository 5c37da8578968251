//! The observer `forward`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::FutureExt;
use lsfs_terminal::text::{self, FILE_MAX};
use proglog_kafka::client::{Client, Credentials, Producer, ProducerOptions, Security};
use proglog_wire::batch::Compression;
use proglog_wire::tls::{ClientTls, Pem};
use serde::Deserialize;
use tokio::runtime::{Builder, Runtime};

use super::backup::as_new;
use super::cursor::ObserverError;
use super::life::LogObserver;
use super::progress::{LastProducer, Progress};
use crate::filter::Candidate;

/// A batch is sent again for this long, and is then there once. After a longer time a new life may repeat it.
const PATIENCE: Duration = Duration::from_secs(20);

/// Copies a topic into a cluster that speaks Kafka's protocol. Its files are read for each life.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Forward {
    /// Some of its nodes, as `HOST:PORT,...`.
    pub server: String,
    /// The topic there, if it has another name.
    pub to_topic: Option<String>,
    /// Use TLS, and trust this CA.
    pub tls_ca_file: Option<PathBuf>,
    /// Show this certificate.
    pub tls_cert_file: Option<PathBuf>,
    /// Its key.
    pub tls_key_file: Option<PathBuf>,
    /// Log in with this token.
    pub token_file: Option<PathBuf>,
    /// Or as this user.
    pub user: Option<String>,
    /// With this password.
    pub password_file: Option<PathBuf>,
}

fn read(path: &Path) -> Result<Pem, ObserverError> {
    let name = path.display().to_string();
    Ok(Pem { bytes: text::read_bytes(path, FILE_MAX).map_err(|error| format!("{error:#}"))?, name })
}

fn read_secret(path: &Path) -> Result<String, ObserverError> {
    Ok(text::read_secret(path).map_err(|error| format!("{error:#}"))?)
}

impl Forward {
    /// Reads its files.
    ///
    /// # Errors
    /// If one is missing, or is not what it should be.
    pub fn security(&self) -> Result<Security, ObserverError> {
        let tls = match (&self.tls_ca_file, &self.tls_cert_file, &self.tls_key_file) {
            (None, None, None) => None,
            (Some(ca), None, None) => Some(ClientTls::new(&read(ca)?, None)?),
            (Some(ca), Some(own), Some(key)) => {
                Some(ClientTls::new(&read(ca)?, Some((&read(own)?, &read(key)?)))?)
            }
            _ => return Err("a certificate needs tls-ca-file, tls-cert-file and tls-key-file".into()),
        };
        let credentials = match (&self.token_file, self.user.clone(), &self.password_file) {
            (None, None, None) => None,
            (Some(token), None, None) => Some(Credentials::Token(read_secret(token)?)),
            (None, Some(user), Some(password)) => {
                let password = text::read_login_password(password).map_err(|error| format!("{error:#}"))?;
                Some(Credentials::Password { user, password })
            }
            _ => return Err("log in with token-file, or with user and password-file".into()),
        };
        Ok(Security { tls, credentials })
    }

    /// An observer. It connects when it has a record.
    ///
    /// # Errors
    /// As for [`Forward::security`].
    pub fn open(&self) -> Result<impl LogObserver + use<>, ObserverError> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        Ok(Forwarding { settings: self.clone(), security: self.security()?, producer: None, runtime })
    }

    async fn connect(&self, security: Security, progress: &Progress) -> Result<Producer, ObserverError> {
        let client = Client::connect_with(&self.server, security).await?.with_patience(PATIENCE / 2);
        let topic = self.to_topic.as_deref().unwrap_or(progress.topic());
        let cluster_id = client.cluster_id().await?;
        if topic == progress.topic() && cluster_id.as_ref() == Some(&progress.cursor().cluster_id) {
            return Err(format!(
                "{} is this cluster, so each record would come back without end; set to-topic",
                self.server
            )
            .into());
        }
        // A batch of the last producer may still be in flight. A higher epoch keeps it from overwriting newer records.
        let next = match &mut *progress.last_producer()? {
            Some(last) if last.cluster_id == cluster_id => last.identity.bump_epoch(),
            _ => None,
        };
        let options = ProducerOptions {
            patience: PATIENCE,
            compression: Compression::Lz4,
            ..ProducerOptions::default()
        };
        let (producer, identity) = Producer::open(client, topic, options, next).await?;
        *progress.last_producer()? = Some(LastProducer { cluster_id, identity });
        Ok(producer)
    }
}

struct Forwarding {
    settings: Forward,
    security: Security,
    producer: Option<Producer>,
    /// It runs only while the observer waits.
    runtime: Runtime,
}

impl LogObserver for Forwarding {
    fn observe(&mut self, record: &Candidate<'_>, progress: &mut Progress) -> Result<(), ObserverError> {
        let producer = match &mut self.producer {
            Some(producer) => producer,
            none => {
                none.insert(self.runtime.block_on(self.settings.connect(self.security.clone(), progress))?)
            }
        };
        let partition =
            (producer.partitions() == progress.cursor().offsets.len()).then_some(record.partition as usize);
        let _context = self.runtime.enter();
        Ok(as_new(record, |record| match producer.send_to(partition, record).now_or_never() {
            Some(sent) => sent,
            None => self.runtime.block_on(producer.send_to(partition, record)),
        })?)
    }

    fn needs_tombstones(&self) -> bool {
        true
    }

    fn flush(&mut self, _: &mut Progress) -> Result<(), ObserverError> {
        Ok(self.producer.as_mut().map_or(Ok(()), |producer| self.runtime.block_on(producer.flush()))?)
    }
}

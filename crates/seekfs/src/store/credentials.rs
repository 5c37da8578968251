//! Access keys for S3, from where Amazon's tools take them and in their order. Those that can change are renewed.

use std::fmt;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use object_store::aws::{AwsAuthorizer, AwsCredential, AwsCredentialProvider};
use object_store::client::HttpRequest;
use object_store::{CredentialProvider, StaticCredentialProvider};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use reqwest::{Client, Method, RequestBuilder, Url};
use serde::Deserialize;
use tokio::time::timeout;

use super::profile::{Profile, from_home, is_yes, variable};
use super::transport::{Transport, client_of, generic};
use crate::chance::blocking;
use crate::error::last_cause;
use crate::flights::Flights;

/// Keys are renewed this long before they expire, or after half of a shorter life.
const RENEWED_BEFORE: SignedDuration = SignedDuration::from_mins(10);
/// Files are read again after this time, and a renewal that has failed is repeated.
const AGAIN_AFTER: SignedDuration = SignedDuration::from_secs(1);
/// A program or server that names no expiry is asked again after this time.
const USUAL_LIFE: SignedDuration = SignedDuration::from_mins(15);
const ANSWER_TIME: Duration = Duration::from_secs(10);
/// A program may wait for somebody to log in.
const PROGRAM_TIME: Duration = Duration::from_secs(120);
/// While the keys in hand are valid, a request waits no longer for new ones.
const RENEWAL_WAIT: Duration = Duration::from_millis(250);
/// Roles that are assumed one after the other.
const ROLES_MAX: usize = 8;

type Result<T> = std::result::Result<T, String>;

/// The keys for requests. `None` stands for the role of the instance, which `object_store` asks for.
pub(super) fn find(
    given: Option<&(String, String)>,
    region: &str,
    transport: &Transport,
) -> Result<Option<AwsCredentialProvider>> {
    let fixed = match given {
        Some((id, secret)) => Some(Keys::fixed(id.clone(), secret.clone(), token_of(id))),
        None => Keys::of_environment()?,
    };
    if let Some(keys) = fixed {
        return Ok(Some(Arc::new(StaticCredentialProvider::new(keys.checked()?))));
    }
    if KeySource::find()?.is_some() {
        let issuer =
            Issuer { transport: transport.clone(), region: region.to_string(), held: Mutex::default() };
        return Ok(Some(Arc::new(Renewed { issuer: Arc::new(issuer), renewals: Flights::default() })));
    }
    match is_yes(variable("AWS_EC2_METADATA_DISABLED")) {
        true => Err(NO_KEYS.to_string()),
        false => Ok(None),
    }
}

const NO_KEYS: &str = "there are no access keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, or \
                       AWS_SKIP_SIGNATURE=true for a public bucket";

/// The session token of the environment, if it belongs to this access key.
fn token_of(id: &str) -> Option<String> {
    let token = variable("AWS_SESSION_TOKEN").or_else(|| variable("AWS_TOKEN"));
    token.filter(|_| variable("AWS_ACCESS_KEY_ID").as_deref() == Some(id))
}

/// Keys as programs, containers and STS hand them out.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Keys {
    access_key_id: String,
    secret_access_key: String,
    #[serde(alias = "Token")]
    session_token: Option<String>,
    expiration: Option<String>,
}

impl Keys {
    fn fixed(access_key_id: String, secret_access_key: String, session_token: Option<String>) -> Keys {
        Keys { access_key_id, secret_access_key, session_token, expiration: None }
    }

    fn of_environment() -> Result<Option<Keys>> {
        match (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")) {
            (Some(id), Some(secret)) => Ok(Some(Keys::fixed(id.clone(), secret, token_of(&id)))),
            (None, None) => Ok(None),
            _ => Err("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set".to_string()),
        }
    }

    fn of_profile(profile: &Profile) -> Result<Option<Keys>> {
        match (profile.get("aws_access_key_id"), profile.get("aws_secret_access_key")) {
            (Some(id), Some(secret)) => Ok(Some(Keys::fixed(id, secret, profile.get("aws_session_token")))),
            (None, None) => Ok(None),
            _ => Err(format!(
                "the profile {} has only one of aws_access_key_id and aws_secret_access_key",
                profile.name
            )),
        }
    }

    fn of_json(json: &[u8], from: &str) -> Result<Keys> {
        // The parser's own message could quote a secret.
        serde_json::from_slice(json)
            .map_err(|_| format!("{from} gives no JSON with AccessKeyId and SecretAccessKey"))
    }

    fn checked(self) -> Result<AwsCredential> {
        let token = self.session_token.filter(|token| !token.is_empty());
        // The signer would panic.
        if token.iter().chain([&self.access_key_id]).any(|text| text.contains(char::is_control)) {
            return Err(
                "the access key or its session token has a control character, such as a line break".into()
            );
        }
        Ok(AwsCredential { key_id: self.access_key_id, secret_key: self.secret_access_key, token })
    }
}

enum KeySource {
    Written(Keys),
    /// A program that prints them, and what it is called in messages.
    Program(Command, String),
    Container(String),
    /// A role of STS: the parameters of the request, and the keys that sign it unless it has a web identity.
    Role(Vec<(&'static str, String)>, Option<Box<KeySource>>),
}

impl KeySource {
    fn find() -> Result<Option<KeySource>> {
        let profile = Profile::chosen();
        match (variable("AWS_WEB_IDENTITY_TOKEN_FILE"), variable("AWS_ROLE_ARN")) {
            _ if profile.get("role_arn").is_some() => KeySource::of(&profile, 0),
            (Some(file), Some(role)) => {
                KeySource::web_identity(role_of(role, variable("AWS_ROLE_SESSION_NAME")), &file).map(Some)
            }
            (Some(_), None) => Err("AWS_WEB_IDENTITY_TOKEN_FILE is set, and AWS_ROLE_ARN is not".to_string()),
            (None, _) => Ok(KeySource::of(&profile, 0)?.or_else(KeySource::container)),
        }
    }

    fn of(profile: &Profile, depth: usize) -> Result<Option<KeySource>> {
        let name = &profile.name;
        if profile.is_missing() {
            return Err(format!("there is no profile {name} in the config and credentials files of AWS"));
        }
        if depth > ROLES_MAX {
            return Err(format!("source_profile of the profile {name} leads in a circle"));
        }
        let written = Keys::of_profile(profile)?.map(KeySource::Written);
        // A profile with keys may be the source of its own role.
        if depth > 0 && written.is_some() {
            return Ok(written);
        }
        if ["sso_account_id", "login_session", "credential_source", "mfa_serial"]
            .iter()
            .any(|key| profile.get(key).is_some() && (profile.get("role_arn").is_some() || written.is_none()))
            && profile.get("credential_process").is_none()
        {
            // Only the aws command knows the sessions that a login has left.
            let mut aws = Command::new("aws");
            aws.args(["configure", "export-credentials", "--format", "process", "--profile", name]);
            return Ok(Some(KeySource::Program(
                aws,
                format!("`aws configure export-credentials --profile {name}`"),
            )));
        }
        if let Some(role) = profile.get("role_arn") {
            let mut role = role_of(role, profile.get("role_session_name"));
            role.extend(profile.get("duration_seconds").map(|seconds| ("DurationSeconds", seconds)));
            if let Some(file) = profile.get("web_identity_token_file") {
                return KeySource::web_identity(role, &file).map(Some);
            }
            let lacks = || format!("the profile {name} has a role_arn, and no source_profile with keys");
            let source = Profile::named(&profile.get("source_profile").ok_or_else(lacks)?);
            let source = KeySource::of(&source, depth + 1)?.ok_or_else(lacks)?;
            role.push(("Action", "AssumeRole".to_string()));
            role.extend(profile.get("external_id").map(|id| ("ExternalId", id)));
            return Ok(Some(KeySource::Role(role, Some(Box::new(source)))));
        }
        Ok(written.or_else(|| {
            let mut shell = Command::new("/bin/sh");
            shell.arg("-c").arg(profile.get("credential_process")?);
            Some(KeySource::Program(shell, format!("credential_process of the profile {name}")))
        }))
    }

    fn web_identity(mut role: Vec<(&'static str, String)>, file: &str) -> Result<KeySource> {
        role.extend([
            ("Action", "AssumeRoleWithWebIdentity".to_string()),
            ("WebIdentityToken", token_in(file)?),
        ]);
        Ok(KeySource::Role(role, None))
    }

    fn container() -> Option<KeySource> {
        let of_task = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
            .map(|path| format!("http://169.254.170.2{path}"));
        of_task.or_else(|| variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")).map(KeySource::Container)
    }
}

fn role_of(arn: String, session: Option<String>) -> Vec<(&'static str, String)> {
    // Trust policies may expect this name.
    let session = session.unwrap_or_else(|| "WebIdentitySession".to_string());
    vec![("Version", "2011-06-15".to_string()), ("RoleArn", arn), ("RoleSessionName", session)]
}

fn token_in(file: &str) -> Result<String> {
    let token = std::fs::read_to_string(from_home(file))
        .map_err(|error| format!("could not read {file}: {error}"))?;
    Ok(token.trim().to_string())
}

#[derive(Clone)]
struct Held {
    keys: Arc<AwsCredential>,
    renew_at: Timestamp,
    expires_at: Timestamp,
}

struct Issuer {
    transport: Transport,
    region: String,
    held: Mutex<Option<Held>>,
}

impl Issuer {
    fn held(&self) -> std::sync::MutexGuard<'_, Option<Held>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn ask(&self, request: RequestBuilder, whom: &str) -> Result<String> {
        let failed = |error: reqwest::Error| format!("{whom} does not answer: {}", last_cause(&error));
        let send = || async {
            let request =
                request.try_clone().ok_or_else(|| format!("the URL or the token for {whom} is malformed"))?;
            request.timeout(ANSWER_TIME).send().await.map_err(failed)
        };
        match self.transport.patiently(send).await? {
            Ok(answer) => answer.text().await.map_err(failed),
            Err(refusal) => Err(format!("{whom} gives no keys: {}", refusal.detail())),
        }
    }

    async fn renew(&self) -> Result<Held> {
        let source = blocking(KeySource::find).await?.ok_or(NO_KEYS)?;
        let usual = if matches!(source, KeySource::Written(_)) { AGAIN_AFTER } else { USUAL_LIFE };
        let (keys, now) = (self.keys_from(source).await?, Timestamp::now());
        let expiry = keys.expiration.as_deref().map(str::parse::<Timestamp>).transpose();
        let expiry = expiry.map_err(|error| format!("the Expiration of the keys is no time: {error}"))?;
        let life = expiry.map(|end| now.duration_until(end));
        let fresh = life.map_or(usual, |life| (life - RENEWED_BEFORE).max(life / 2));
        Ok(Held {
            keys: Arc::new(keys.checked()?),
            renew_at: now + fresh,
            expires_at: expiry.unwrap_or(Timestamp::MAX),
        })
    }

    async fn keys_from(&self, source: KeySource) -> Result<Keys> {
        match source {
            KeySource::Written(keys) => Ok(keys),
            KeySource::Program(mut command, name) => {
                let done =
                    timeout(PROGRAM_TIME, blocking(move || command.stdin(Stdio::null()).output())).await;
                let done = done.map_err(|_| format!("{name} has not ended within {PROGRAM_TIME:?}"))?;
                let done = done.map_err(|error| format!("{name} does not start: {error}"))?;
                match done.status.success() {
                    true => Keys::of_json(&done.stdout, &name),
                    false => {
                        Err(format!("{name} has failed: {}", String::from_utf8_lossy(&done.stderr).trim()))
                    }
                }
            }
            KeySource::Container(url) => {
                const WHOM: &str = "the container's credential endpoint";

                let client =
                    client_of(|| Client::builder().no_proxy()).map_err(|error| last_cause(&error))?;
                let of_file = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").map(|file| token_in(&file));
                let token = of_file.transpose()?.or_else(|| variable("AWS_CONTAINER_AUTHORIZATION_TOKEN"));
                let request =
                    token.iter().fold(client.get(url), |request, token| request.header(AUTHORIZATION, token));
                Keys::of_json(self.ask(request, WHOM).await?.as_bytes(), WHOM)
            }
            KeySource::Role(parameters, None) => self.assume(&parameters, None).await,
            KeySource::Role(parameters, Some(source)) => {
                let signer = Box::pin(self.keys_from(*source)).await?.checked()?;
                self.assume(&parameters, Some(&signer)).await
            }
        }
    }

    async fn assume(&self, parameters: &[(&str, String)], signer: Option<&AwsCredential>) -> Result<Keys> {
        #[derive(Deserialize)]
        struct Assumed {
            #[serde(rename = "AssumeRoleResult", alias = "AssumeRoleWithWebIdentityResult")]
            result: Issued,
        }
        #[derive(Deserialize)]
        struct Issued {
            #[serde(rename = "Credentials")]
            keys: Keys,
        }

        let url = Profile::chosen().endpoint("sts");
        let url = url.unwrap_or_else(|| format!("https://sts.{}.amazonaws.com", self.region));
        let wrong = |error: &dyn fmt::Display| format!("STS at {url}: {error}");
        let form = Url::parse_with_params(&url, parameters).map_err(|error| wrong(&error))?;
        let form = form.query().unwrap_or_default().to_string();
        let mut signed = HttpRequest::new(form.clone().into());
        (*signed.method_mut(), *signed.uri_mut()) =
            (Method::POST, url.parse().map_err(|error| wrong(&error))?);
        signed
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        if let Some(signer) = signer {
            let authorizer = AwsAuthorizer::new(signer, "sts", &self.region);
            authorizer.try_authorize(&mut signed, None).map_err(|error| wrong(&error))?;
        }
        let request = self.transport.client.post(&url).headers(signed.into_parts().0.headers).body(form);
        let assumed = quick_xml::de::from_str::<Assumed>(&self.ask(request, &format!("STS at {url}")).await?);
        Ok(assumed.map_err(|_| wrong(&"its answer has no keys"))?.result.keys)
    }
}

/// Keys that are fetched again before they expire, once for all requests.
struct Renewed {
    issuer: Arc<Issuer>,
    renewals: Flights<(), Result<Arc<AwsCredential>>>,
}

impl fmt::Debug for Renewed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewed").finish_non_exhaustive()
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Renewed {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        if let Some(held) = self.issuer.held().as_ref().filter(|held| Timestamp::now() < held.renew_at) {
            return Ok(Arc::clone(&held.keys));
        }
        let issuer = Arc::clone(&self.issuer);
        let renew = async move || {
            let (renewed, now) = (issuer.renew().await, Timestamp::now());
            let mut held = issuer.held();
            let usable = renewed.or_else(|reason| match held.take().filter(|last| now < last.expires_at) {
                Some(last) => {
                    tracing::warn!("the access keys could not be renewed: {reason}");
                    Ok(Held { renew_at: now + AGAIN_AFTER, ..last })
                }
                None => Err(reason),
            });
            Ok(usable.map(|usable| Arc::clone(&held.insert(usable).keys)))
        };
        let mut renewal = std::pin::pin!(self.renewals.ask((), renew));
        if let Ok(renewed) = timeout(RENEWAL_WAIT, &mut renewal).await {
            return renewed.map_err(generic)?.map_err(generic);
        }
        if let Some(held) = self.issuer.held().as_ref().filter(|held| Timestamp::now() < held.expires_at) {
            return Ok(Arc::clone(&held.keys));
        }
        renewal.await.map_err(generic)?.map_err(generic)
    }
}

/// The role of the instance is the last resort. Most machines have none, so a failure says what else to do.
#[derive(Debug)]
pub(super) struct OfInstance(pub(super) AwsCredentialProvider);

#[async_trait::async_trait]
impl CredentialProvider for OfInstance {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let failed =
            |error| generic(format!("{NO_KEYS}; the instance gives no role: {}", last_cause(&error)));
        self.0.get_credential().await.map_err(failed)
    }
}

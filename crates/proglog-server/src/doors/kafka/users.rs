//! The passwords of users, one mechanism of SCRAM at a time.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::access::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, CredentialInfo,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, ScramCredentialUpsertion,
    UserCredentials, UserResult,
};
use proglog_node::access::{Action, Resource, Secret};
use proglog_node::meta::MetaError;
use proglog_node::node::TopicFault;
use proglog_wire::scram::Hash;

use super::Context;
use super::faults::{Because, Failure};
use super::repeats::{once, repeated};

const MECHANISMS: [(i8, Hash); 2] = [(1, Hash::Sha256), (2, Hash::Sha512)];
/// As in Kafka.
const ITERATIONS: RangeInclusive<i32> = 4096..=16_384;
const SALT_BYTES_MAX: usize = 256;

fn credentials_of(context: &Context, user: &str) -> Vec<CredentialInfo> {
    let secrets =
        context.node.meta().read(|state| state.access().users().get(user).cloned()).unwrap_or_default();
    let info = |(mechanism, hash)| {
        let (iterations, ..) = secrets.iter().find_map(|secret| secret.keys(hash))?;
        Some(CredentialInfo { mechanism, iterations: iterations.get() as i32 })
    };
    MECHANISMS.into_iter().filter_map(info).collect()
}

fn named_twice() -> Failure {
    ErrorCode::DUPLICATE_RESOURCE.because("the request names the user twice")
}

fn not_found() -> Failure {
    ErrorCode::RESOURCE_NOT_FOUND.because("the user has no such password")
}

pub(super) async fn describe(
    context: &Context,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    if let Err(ErrorCode(error_code)) = context.may(Action::Admin, Resource::CLUSTER) {
        return DescribeUserScramCredentialsResponse { error_code, ..Default::default() };
    }
    let mut users: Vec<String> = request.users.into_iter().flatten().map(|user| user.name).collect();
    if users.is_empty() {
        users = context.node.meta().read(|state| state.access().users().keys().cloned().collect());
        users.retain(|user| !credentials_of(context, user).is_empty());
    }
    let twice = repeated(users.clone());
    let results = once(users, String::clone).into_iter().map(|user| {
        let found = match credentials_of(context, &user) {
            _ if twice.contains(&user) => Err(named_twice()),
            none if none.is_empty() => Err(not_found()),
            some => Ok(some),
        };
        let (error_code, error_message) = Failure::fields(&found);
        UserCredentials { user, error_code, error_message, credential_infos: found.unwrap_or_default() }
    });
    DescribeUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}

pub(super) async fn change(
    context: &Context,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let removed = request.deletions.into_iter().map(|one| (one.name, one.mechanism, None));
    let changes: Vec<_> = removed
        .chain(request.upsertions.into_iter().map(|one| (one.name.clone(), one.mechanism, Some(one))))
        .collect();
    let (allowed, twice) = (
        context.may(Action::Admin, Resource::CLUSTER),
        repeated(changes.iter().map(|(user, ..)| user.clone())),
    );
    let mut results = Vec::new();
    for (user, mechanism, new) in once(changes, |(user, ..)| user.clone()) {
        let changed = match allowed {
            Err(code) => Err(code.into()),
            Ok(()) if user.is_empty() => {
                Err(ErrorCode::UNACCEPTABLE_CREDENTIAL.because("a user needs a name"))
            }
            Ok(()) if twice.contains(&user) => Err(named_twice()),
            Ok(()) => change_one(context, user.clone(), mechanism, new).await,
        };
        let (error_code, error_message) = Failure::fields(&changed);
        let error_message = changed.unwrap_or(error_message);
        results.push(UserResult { user, error_code, error_message });
    }
    AlterUserScramCredentialsResponse { throttle_time_ms: 0, results }
}

/// Returns a warning if a new user inherits rights.
async fn change_one(
    context: &Context,
    user: String,
    mechanism: i8,
    new: Option<ScramCredentialUpsertion>,
) -> Result<Option<String>, Failure> {
    let (_, hash) = MECHANISMS
        .into_iter()
        .find(|(number, _)| *number == mechanism)
        .ok_or(ErrorCode::UNSUPPORTED_SASL_MECHANISM)?;
    let changed = match new {
        Some(new) => context.node.authorizer().add_secret(user, secret_of(hash, &new)?, false).await,
        None if credentials_of(context, &user).iter().all(|info| info.mechanism != mechanism) => {
            return Err(not_found());
        }
        None => context.node.authorizer().forget_password(&context.caller, user, hash).await.map(|()| None),
    };
    changed.map_err(|error| match error {
        MetaError::Refused(refused) => ErrorCode::UNACCEPTABLE_CREDENTIAL.because(refused),
        error => TopicFault::from(error).into(),
    })
}

fn secret_of(hash: Hash, new: &ScramCredentialUpsertion) -> Result<Secret, Failure> {
    let reason = match NonZeroU32::new(new.iterations as u32).filter(|_| ITERATIONS.contains(&new.iterations))
    {
        None => format!("a password needs {} to {} iterations", ITERATIONS.start(), ITERATIONS.end()),
        Some(_) if !(1..=SALT_BYTES_MAX).contains(&new.salt.len()) => {
            format!("a salt has 1 to {SALT_BYTES_MAX} bytes")
        }
        Some(_) if new.salted_password.len() != hash.of(b"").len() => {
            "the salted password is not as long as the mechanism's hash".to_string()
        }
        Some(iterations) => return Ok(Secret::of_salted(hash, iterations, &new.salt, &new.salted_password)),
    };
    Err(ErrorCode::UNACCEPTABLE_CREDENTIAL.because(reason))
}

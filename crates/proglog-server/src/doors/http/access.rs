//! Users and rules.

use std::collections::BTreeSet;

use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use proglog_node::access::{Rule, Secret, encode_user};
use proglog_node::api::{
    AclChange, Acls, AddedSecret, NewSecret, RuleInfo, S3Key, SecretInfo, UserInfo, Users,
};
use proglog_node::meta::{AccessChange, AccessRefused, MetaError};
use proglog_wire::threads::blocking;

use super::{Answer, Called, Failed, Shared};

const PASSWORD_BYTES_MAX: usize = 1024;

pub(super) async fn users(State(context): Shared) -> Json<Users> {
    let secret =
        |secret: &Secret| SecretInfo { kind: secret.kind().to_string(), expires_ms: secret.expires_ms };
    let user = |(name, secrets): (&String, &Vec<Secret>)| UserInfo {
        name: name.clone(),
        secrets: secrets.iter().map(secret).collect(),
    };
    Json(Users { users: context.node.meta().read(|state| state.access().users().iter().map(user).collect()) })
}

#[derive(serde::Serialize)]
pub(super) struct Added {
    #[serde(flatten)]
    secret: AddedSecret,
    /// The rights that a new user inherits with its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

pub(super) async fn add_secret(
    State(context): Shared,
    new: Result<Json<NewSecret>, JsonRejection>,
) -> Answer<Added> {
    let Json(NewSecret { name, password, valid_for_ms, replace }) = new?;
    let time_ms = context.node.now_ms();
    let expires_ms = valid_for_ms.map(|time| time_ms.saturating_add_unsigned(time));
    let (token, secret) = match password {
        Some(password)
            if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) || password.contains(char::is_control) =>
        {
            return Err(Failed(
                StatusCode::BAD_REQUEST,
                format!("a password is one line of 1 to {PASSWORD_BYTES_MAX} bytes"),
            ));
        }
        Some(password) => (None, blocking(move || Secret::of_password(&password, expires_ms)).await),
        None => {
            let (token, secret) = Secret::new_token(&name, expires_ms);
            (Some(token), secret)
        }
    };
    let warning = context.node.authorizer().add_secret(name.clone(), secret, replace).await?;
    Ok(Json(Added { secret: AddedSecret { name, token, expires_ms }, warning }))
}

pub(super) async fn remove_user(
    State(context): Shared,
    Extension(caller): Called,
    Path(name): Path<String>,
) -> Result<StatusCode, Failed> {
    if caller.principal == name && caller.proof.depends_on_user() {
        return Err(MetaError::Refused(AccessRefused::OwnUser(name).into()).into());
    }
    context.node.authorizer().change_access(AccessChange::RemoveUser(name)).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn remove_older_secrets(
    State(context): Shared,
    Path(name): Path<String>,
) -> Result<StatusCode, Failed> {
    context.node.authorizer().change_access(AccessChange::KeepNewest(name)).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn s3_key(
    State(context): Shared,
    Extension(caller): Called,
    Path(name): Path<String>,
) -> Answer<S3Key> {
    let (secret_access_key, Some(Secret { expires_ms, .. })) = context.node.authorizer().s3_secret(&name)
    else {
        let reason = format!(
            "there is no user {name} with a valid token or password; add one with `lsfs user add {name}`"
        );
        return Err(Failed(StatusCode::NOT_FOUND, reason));
    };
    tracing::info!(user = name, to = caller.principal, "an S3 secret was told");
    Ok(Json(S3Key { access_key_id: encode_user(&name), secret_access_key, expires_ms }))
}

pub(super) async fn rules(State(context): Shared) -> Json<Acls> {
    let info = |(rule, is_of_file): (&Rule, bool)| RuleInfo {
        principal: rule.principal.clone(),
        resource: rule.resource(),
        action: rule.action(),
        deny: rule.denies,
        is_of_file,
    };
    Json(Acls { rules: context.node.meta().read(|state| state.access().listed().map(info).collect()) })
}

fn parse(listed: &[RuleInfo]) -> Result<BTreeSet<Rule>, Failed> {
    let mut rules = BTreeSet::new();
    for RuleInfo { principal, resource, action, deny, .. } in listed {
        let parsed = Rule::parse(principal, resource, action, *deny);
        rules.extend(parsed.map_err(|fault| Failed(StatusCode::BAD_REQUEST, fault.to_string()))?);
    }
    Ok(rules)
}

pub(super) async fn change_rules(
    State(context): Shared,
    Extension(caller): Called,
    change: Result<Json<AclChange>, JsonRejection>,
) -> Answer<Acls> {
    let Json(AclChange { add, remove }) = change?;
    context.node.authorizer().change_rules(&caller, parse(&add)?, parse(&remove)?).await?;
    Ok(rules(State(context)).await)
}

//! `proglog acl`: who may do what.

use hyper::Method;
use proglog_node::access::spelling_warning;
use proglog_node::api::{AclChange, Acls, RuleInfo};

use super::columns::table;
use super::http::call;
use super::out::Out;
use super::runtime;

/// Add, remove and list ACLs
///
/// Without any ACL, everything is allowed. Once there is one, what no ACL allows is denied, and an ACL that
/// denies wins. So begin with the ACL that makes you an admin.
///
/// resource        actions
/// topic:NAME      produce, consume, create, alter, delete, describe, admin
/// group:NAME      consume, delete, describe, admin
/// transaction:ID  produce, describe, admin
/// subject:NAME    produce, consume, alter, delete, describe, admin
/// namespace:NAME  consume (read its files), admin
/// cluster         describe (status, metrics, top), alter (nodes), admin (users, ACLs)
/// `*`             everything that has the action, but no transactional id or subject
///
/// A name may end with *, and a name alone is a topic. `admin` stands for all actions, and each action
/// allows `describe`. A policy file has the same words: `p, shop, orders, produce`, with `, deny` or not.
/// An action may name the only host that it is about: `consume@10.0.0.7`. Kafka's other operations are
/// describe-configs and alter-configs, and on the cluster also create, cluster-action and idempotent-write.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_long_help = "\
Examples:
  proglog acl add shop orders produce
  proglog acl list"
)]
pub struct AclArgs {
    #[command(subcommand)]
    command: AclCommand,
}

#[derive(Debug, clap::Subcommand)]
enum AclCommand {
    /// Add ACLs
    #[command(
        visible_alias = "create",
        after_long_help = "\
Examples:
  proglog acl add root '*' admin
  proglog acl add shop 'orders-*' produce create
  proglog acl add report group:report consume
  proglog acl add report orders-secret consume --deny"
    )]
    Add(Named),
    /// Remove ACLs, except those of the policy file
    #[command(
        visible_aliases = ["rm", "delete"],
        after_long_help = "\
Examples:
  proglog acl remove shop 'orders-*' create"
    )]
    Remove(Named),
    /// List all ACLs
    #[command(
        visible_alias = "ls",
        after_long_help = "\
Examples:
  proglog acl list"
    )]
    List {
        #[command(flatten)]
        out: Out,
    },
}

#[derive(Debug, clap::Args)]
struct Named {
    /// A user, a certificate's subject or common name, * for all authenticated principals, or anonymous
    principal: String,
    /// TOPIC, topic:NAME, group:NAME, transaction:ID, subject:NAME, namespace:NAME, cluster or *; a name may end with *
    resource: String,
    /// produce, consume, create, alter, delete, describe or admin
    #[arg(required = true, value_delimiter = ',')]
    actions: Vec<String>,
    /// Deny the actions; this overrides ACLs that allow them
    #[arg(long)]
    deny: bool,
    #[command(flatten)]
    out: Out,
}

impl Named {
    fn rules(&self) -> Vec<RuleInfo> {
        let rule = |action: &String| RuleInfo {
            principal: self.principal.clone(),
            resource: self.resource.clone(),
            action: action.clone(),
            deny: self.deny,
            is_of_file: false,
        };
        self.actions.iter().map(rule).collect()
    }
}

pub(super) fn run(args: &AclArgs) -> anyhow::Result<()> {
    let (out, change) = match &args.command {
        AclCommand::Add(named) => (&named.out, Some(AclChange { add: named.rules(), remove: Vec::new() })),
        AclCommand::Remove(named) => (&named.out, Some(AclChange { add: Vec::new(), remove: named.rules() })),
        AclCommand::List { out } => (out, None),
    };
    let method = if change.is_some() { Method::PATCH } else { Method::GET };
    let answer = runtime()?.block_on(call(&out.server, method, "/v1/acls", change.as_ref()))?;
    let Acls { rules } = answer.read()?;
    if let AclCommand::Add(named) = &args.command
        && let Some(warning) = spelling_warning(&named.principal)
    {
        tracing::warn!("{warning}");
    }
    if rules.is_empty() {
        tracing::warn!("there are no ACLs, so everything is allowed");
    }
    let rows = rules.into_iter().map(|RuleInfo { principal, resource, action, deny, is_of_file }| {
        let (effect, source) =
            (if deny { "deny" } else { "allow" }, if is_of_file { "file" } else { "command" });
        vec![principal, resource, action, effect.to_string(), source.to_string()]
    });
    out.print(&answer, || match change {
        Some(_) => Ok(String::new()),
        None => Ok(table(&["principal", "resource", "action", "effect", "from"], rows)),
    })
}

//! Rules, in the words of Kafka. It has none for namespaces, so their rules are left out.

use std::collections::{BTreeMap, BTreeSet};

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::access::{
    AclCreation, AclCreationResult, AclDescription, CreateAclsRequest, CreateAclsResponse,
    DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};
use proglog_node::access::{ANONYMOUS, Action, KAFKA_ANONYMOUS, Operation, Resource, ResourceKind, Rule};

use super::Context;
use super::faults::{Because, Coded, Failure};

/// In a filter, any value of a field.
const ANY: i8 = 1;
/// How a name is meant. `MATCH` asks for all rules that are about it.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
const KINDS: [(ResourceKind, i8); 4] = [
    (ResourceKind::Topic, 2),
    (ResourceKind::Group, 3),
    (ResourceKind::Cluster, 4),
    (ResourceKind::TransactionalId, 5),
];

/// Kafka's number for an operation.
fn number_of(operation: Operation) -> i8 {
    match operation {
        Operation::Plain(Action::Admin) => 2,
        Operation::Plain(Action::Consume) => 3,
        Operation::Plain(Action::Produce) => 4,
        Operation::Plain(Action::Create) | Operation::CreateTopics => 5,
        Operation::Plain(Action::Delete) => 6,
        Operation::Plain(Action::Alter) => 7,
        Operation::Plain(Action::Describe) => 8,
        Operation::ClusterAction => 9,
        Operation::DescribeConfigs => 10,
        Operation::AlterConfigs => 11,
        Operation::IdempotentWrite => 12,
    }
}

impl Context {
    /// What the client may do, with a bit for each of Kafka's operations, if it has asked for that.
    pub(super) fn operations(&self, is_asked: bool, resource: Resource<'_>) -> i32 {
        if !is_asked {
            return i32::MIN;
        }
        if resource == Resource::CLUSTER && !self.sees(resource) {
            return 0;
        }
        let is_allowed = |operation: &Operation| {
            *operation != Action::Admin.into()
                && self.node.authorizer().permits(&self.caller, *operation, resource)
        };
        resource.operations().filter(is_allowed).fold(0, |bits, operation| bits | 1 << number_of(operation))
    }
}

fn to_kafka(rule: &Rule) -> Option<AclCreation> {
    let target = rule.target();
    let resource_type = KINDS.iter().find(|(kind, _)| *kind == target.0)?.1;
    let (name, pattern_type) = match target.stem() {
        _ if target.1.is_empty() => ("kafka-cluster", LITERAL),
        "" => ("*", LITERAL),
        stem => (stem, if stem == target.1 { LITERAL } else { PREFIXED }),
    };
    Some(AclCreation {
        resource_type,
        resource_name: name.to_string(),
        pattern_type,
        principal: format!("User:{}", rule.principal),
        host: rule.host.as_deref().unwrap_or("*").to_string(),
        operation: number_of(rule.operation),
        permission_type: if rule.denies { DENY } else { ALLOW },
    })
}

fn from_kafka(acl: &AclCreation) -> Result<Rule, String> {
    const POSSIBLE: &str = "ACLs are for User:NAME, and about a topic, a group, a transactional id or the cluster with one of its operations";

    if acl.resource_name.contains('*') && (acl.resource_name != "*" || acl.pattern_type != LITERAL) {
        return Err(
            "* stands only alone, as a literal name: for names with one beginning, use a prefixed ACL"
                .to_string(),
        );
    }
    let mut known = Resource::topic("").operations().chain(Resource::CLUSTER.operations());
    let operation = known.find(|known| number_of(*known) == acl.operation).ok_or(POSSIBLE)?;
    let action = if acl.host == "*" { operation.to_string() } else { format!("{operation}@{}", acl.host) };
    let name = match KINDS.iter().find(|(_, code)| *code == acl.resource_type) {
        Some((ResourceKind::Cluster, _)) => Resource::CLUSTER.to_string(),
        Some((kind @ ResourceKind::TransactionalId, _)) => format!("{}{}", kind.label(), acl.resource_name),
        Some((kind, _)) => Resource(*kind, &acl.resource_name).to_string(),
        None => return Err(POSSIBLE.to_string()),
    };
    let resource = format!("{name}{}", if acl.pattern_type == PREFIXED { "*" } else { "" });
    let rules = Rule::parse(&acl.principal, &resource, &action, acl.permission_type == DENY);
    // Only a rule that means exactly what was asked.
    let rule =
        rules.map_err(|fault| fault.to_string())?.pop().filter(|rule| to_kafka(rule).as_ref() == Some(acl));
    rule.ok_or_else(|| POSSIBLE.to_string())
}

/// Whether this is Kafka's word for clients without a name, and no user is called so.
fn means_anonymous(context: &Context, principal: &str) -> bool {
    principal.strip_prefix("User:") == Some(KAFKA_ANONYMOUS)
        && context.node.meta().read(|state| state.access().secrets(KAFKA_ANONYMOUS).is_empty())
}

/// The rules that a filter asks for.
fn matching(context: &Context, filter: &DescribeAclsRequest) -> Vec<(Rule, AclCreation)> {
    let is_code = |wanted: i8, found: i8| wanted == ANY || wanted == found;
    let is_text =
        |wanted: &Option<String>, found: &str| wanted.as_deref().is_none_or(|wanted| wanted == found);
    let is_wanted = |(rule, acl): &(Rule, AclCreation)| {
        let has_name = is_text(&filter.resource_name, &acl.resource_name);
        let is_about = match filter.pattern_type {
            MATCH => {
                has_name || filter.resource_name.as_deref().is_some_and(|name| rule.target().includes(name))
            }
            wanted => has_name && is_code(wanted, acl.pattern_type),
        };
        is_about
            && is_code(filter.resource_type, acl.resource_type)
            && is_code(filter.operation, acl.operation)
            && is_code(filter.permission_type, acl.permission_type)
            && is_text(&filter.principal, &acl.principal)
            && is_text(&filter.host, &acl.host)
    };
    let anonymous = filter.principal.as_ref().filter(|principal| means_anonymous(context, principal));
    let as_asked = |rule: &Rule| match anonymous.filter(|_| rule.principal == ANONYMOUS) {
        Some(principal) => Some(AclCreation { principal: principal.clone(), ..to_kafka(rule)? }),
        None => to_kafka(rule),
    };
    context.node.meta().read(|state| {
        state
            .access()
            .listed()
            .filter_map(|(rule, _)| Some((rule.clone(), as_asked(rule)?)))
            .filter(is_wanted)
            .collect()
    })
}

async fn change(context: &Context, add: BTreeSet<Rule>, remove: BTreeSet<Rule>) -> (i16, Option<String>) {
    if add.is_empty() && remove.is_empty() {
        return (ErrorCode::NONE.0, None);
    }
    let changed = context.node.authorizer().change_rules(&context.caller, add, remove).await;
    Failure::fields(&changed.map_err(|error| error.code().because(error)))
}

/// Shows rules.
pub(super) async fn describe(context: &Context, filter: DescribeAclsRequest) -> DescribeAclsResponse {
    if let Err(code) = context.may(Action::Admin, Resource::CLUSTER) {
        return DescribeAclsResponse { error_code: code.0, ..DescribeAclsResponse::default() };
    }
    context.catch_up().await;
    let mut resources = BTreeMap::<_, Vec<AclDescription>>::new();
    for (_, acl) in matching(context, &filter) {
        let AclCreation {
            resource_type,
            resource_name,
            pattern_type,
            principal,
            host,
            operation,
            permission_type,
        } = acl;
        let acls = resources.entry((resource_type, resource_name, pattern_type)).or_default();
        acls.push(AclDescription { principal, host, operation, permission_type });
    }
    let resource = |((resource_type, resource_name, pattern_type), acls)| DescribeAclsResource {
        resource_type,
        resource_name,
        pattern_type,
        acls,
    };
    DescribeAclsResponse {
        resources: resources.into_iter().map(resource).collect(),
        ..DescribeAclsResponse::default()
    }
}

/// Adds rules.
pub(super) async fn create(context: &Context, request: CreateAclsRequest) -> CreateAclsResponse {
    let allowed = context.may(Action::Admin, Resource::CLUSTER);
    let read = |acl: &AclCreation| {
        allowed.map_err(|code| (code.0, None))?;
        let mut rule = from_kafka(acl).map_err(|reason| (ErrorCode::INVALID_REQUEST.0, Some(reason)))?;
        if means_anonymous(context, &acl.principal) {
            rule.principal = ANONYMOUS.to_string();
        }
        Ok(rule)
    };
    let rules: Vec<Result<Rule, _>> = request.creations.iter().map(read).collect();
    let added = change(context, rules.iter().flatten().cloned().collect(), BTreeSet::new()).await;
    let results = rules.into_iter().map(|rule| {
        let (error_code, error_message) = rule.err().unwrap_or_else(|| added.clone());
        AclCreationResult { error_code, error_message }
    });
    CreateAclsResponse { throttle_time_ms: 0, results: results.collect() }
}

/// Removes rules.
pub(super) async fn delete(context: &Context, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let allowed = context.may(Action::Admin, Resource::CLUSTER);
    let mut filter_results = Vec::with_capacity(request.filters.len());
    for filter in request.filters {
        if let Err(code) = allowed {
            filter_results.push(DeleteAclsFilterResult { error_code: code.0, ..Default::default() });
            continue;
        }
        let (rules, acls): (_, Vec<_>) = matching(context, &filter).into_iter().unzip();
        let (error_code, error_message) = change(context, BTreeSet::new(), rules).await;
        let removed =
            acls.into_iter().filter(|_| error_code == ErrorCode::NONE.0).map(|acl| DeleteAclsMatchingAcl {
                resource_type: acl.resource_type,
                resource_name: acl.resource_name,
                pattern_type: acl.pattern_type,
                principal: acl.principal,
                host: acl.host,
                operation: acl.operation,
                permission_type: acl.permission_type,
                ..DeleteAclsMatchingAcl::default()
            });
        filter_results.push(DeleteAclsFilterResult {
            error_code,
            error_message,
            matching_acls: removed.collect(),
        });
    }
    DeleteAclsResponse { throttle_time_ms: 0, filter_results }
}

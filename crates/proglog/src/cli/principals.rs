//! The flags for principal mapping rules and super users.

use proglog_node::access::PrincipalOptions;
use serde::Deserialize;

use super::connection::SECURITY;
use super::exit::WrongUsage;

#[derive(Clone, Debug, Default, clap::Args, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(super) struct PrincipalArgs {
    /// Map certificate subjects to principals as Kafka does, such as `RULE:^CN=(.*),OU=Apps$/$1/L,DEFAULT`
    #[arg(long, env = "PROGLOG_SSL_PRINCIPAL_MAPPING_RULES", value_name = "RULES", help_heading = SECURITY)]
    ssl_principal_mapping_rules: Option<String>,
    /// Principals that no ACL restricts, such as `User:root;User:CN=ops,O=Example`
    #[arg(long, env = "PROGLOG_SUPER_USERS", value_name = "PRINCIPALS", help_heading = SECURITY)]
    super_users: Option<String>,
}

impl PrincipalArgs {
    pub(super) fn or(self, file: PrincipalArgs) -> PrincipalArgs {
        PrincipalArgs {
            ssl_principal_mapping_rules: self
                .ssl_principal_mapping_rules
                .or(file.ssl_principal_mapping_rules),
            super_users: self.super_users.or(file.super_users),
        }
    }

    pub(super) fn read(&self) -> anyhow::Result<PrincipalOptions> {
        let rules = self.ssl_principal_mapping_rules.as_deref().unwrap_or_default();
        Ok(PrincipalOptions::parse(rules, self.super_users.as_deref().unwrap_or_default())
            .map_err(WrongUsage)?)
    }
}

//! `proglog table`: the tables of topics, and how to open them.

use std::time::Duration;

use hyper::Method;
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::summary::spaced;
use proglog_node::api::{TableColumn, TableInfo, TableList};
use proglog_node::node::Rebuild;
use proglog_schema::ColumnType;

use super::columns::{in_line, table};
use super::http::{call, get, in_path};
use super::out::Out;
use super::topic::age;
use super::{ServerArg, runtime};

/// The S3 endpoint and the mount of a directory look for a new version once a second. A query that follows `sync` should see it.
const VISIBLE_AFTER: Duration = Duration::from_millis(1250);

/// Show and update the Parquet and Iceberg tables of topics
///
/// A topic gets its table with the setting table.enable=true. Add table.format=typed for structs, lists and maps.
#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_long_help = "\
Examples:
  proglog table
  proglog table describe orders"
)]
#[non_exhaustive]
pub struct TableArgs {
    #[command(subcommand)]
    command: Option<TableCommand>,
    #[command(flatten)]
    out: Out,
}

#[derive(Debug, clap::Subcommand)]
enum TableCommand {
    /// List all tables
    ///
    /// The lag counts offsets. A misfit is a row whose record does not fit the columns; `raw` has its value, and `error` the reason.
    #[command(
        visible_alias = "ls",
        after_long_help = "\
Examples:
  proglog table list"
    )]
    List {
        #[command(flatten)]
        out: Out,
    },
    /// Show a table's columns, and how to query it with DuckDB, pandas, pyiceberg, ClickHouse and Spark
    #[command(
        alias = "show",
        after_long_help = "\
Examples:
  proglog table describe orders"
    )]
    Describe {
        /// The table's topic
        name: String,
        #[command(flatten)]
        out: Out,
    },
    /// Bring a table up to date, and wait until that is done
    #[command(after_long_help = "\
Examples:
  proglog table sync orders")]
    Sync {
        /// The table's topic
        name: String,
        #[command(flatten)]
        out: Out,
    },
    /// Rebuild a table from its topic, with new columns
    ///
    /// Readers see the old table until the new one is complete.
    #[command(after_long_help = "\
Examples:
  proglog table rebuild orders --type amount=double --type day=date")]
    Rebuild {
        /// The table's topic
        name: String,
        /// Set the column type of a field, also if its values are strings: boolean, long, double, decimal(P,S), string, json,
        /// binary, date, time, timestamp or timestamptz. It is saved in the setting table.types until it is set to auto
        #[arg(long = "type", value_name = "FIELD=TYPE", value_parser = typed)]
        types: Vec<(String, Option<ColumnType>)>,
        #[command(flatten)]
        out: Out,
    },
}

pub(super) fn typed(text: &str) -> Result<(String, Option<ColumnType>), String> {
    let (field, of) = text.rsplit_once('=').ok_or("expected FIELD=TYPE, such as amount=double")?;
    Ok((field.to_string(), (of != "auto").then(|| of.parse()).transpose()?))
}

fn path(name: &str) -> String {
    format!("/v1/tables/{}", in_path(name))
}

impl TableArgs {
    /// Runs the command.
    ///
    /// # Errors
    /// If the server cannot be reached, or refuses.
    pub fn run(&self) -> anyhow::Result<()> {
        let list = async |out: &Out| out.get("/v1/tables", |all: TableList| listed(&all.tables)).await;
        runtime()?.block_on(async {
            match &self.command {
                None => list(&self.out).await,
                Some(TableCommand::List { out }) => list(out).await,
                Some(TableCommand::Describe { name, out }) => {
                    let endpoint = endpoint(&out.server)?;
                    out.get(&path(name), |one| describe(&one, &endpoint)).await
                }
                Some(TableCommand::Sync { name, out }) => sync(name, out).await,
                Some(TableCommand::Rebuild { name, types, out }) => {
                    rebuild(name, Rebuild { types: types.iter().cloned().collect() }, out).await
                }
            }
        })
    }
}

async fn rebuild(name: &str, how: Rebuild, out: &Out) -> anyhow::Result<()> {
    out.server.confirm_change()?;
    call(&out.server, Method::POST, &(path(name) + "/rebuild"), Some(&how)).await?;
    sync(name, out).await?;
    let TableInfo { columns, .. } = get(&out.server, &path(name)).await?;
    for (field, of) in how.types.iter().filter_map(|(field, of)| Some((field, (*of)?.to_string()))) {
        let has_it = |column: &TableColumn| {
            let inner = column.field.as_ref().and_then(|outer| field.strip_prefix(outer));
            inner.is_some_and(|inner| inner.is_empty() && column.type_name == of || inner.starts_with('.'))
        };
        if !columns.iter().any(has_it) {
            tracing::warn!(
                "no record has the field {field:?} yet; `lsfs tables describe {name}` shows the fields"
            );
        }
    }
    Ok(())
}

async fn sync(name: &str, out: &Out) -> anyhow::Result<()> {
    loop {
        let answer = call(&out.server, Method::POST, &(path(name) + "/sync"), None::<&()>).await?;
        let table: TableInfo = answer.read()?;
        if table.is_current {
            tokio::time::sleep(VISIBLE_AFTER).await;
            return out.print(&answer, || Ok(listed(&[table])));
        }
    }
}

fn listed(tables: &[TableInfo]) -> String {
    let now_ms = jiff::Timestamp::now().as_millisecond();
    let row = |one: &TableInfo| {
        let known = |text: String| one.updated_ms.map(|_| text);
        let cells = [
            Some(one.name.clone()),
            known(spaced(one.rows)),
            known(spaced(one.misfits)),
            known(spaced(one.files)),
            known(ByteSize(one.bytes).to_string()),
            one.lag.map(spaced),
            one.updated_ms.map(|ms| age((now_ms - ms).max(0)) + " ago"),
        ];
        cells.map(|cell| cell.unwrap_or("-".to_string())).to_vec()
    };
    let errors =
        tables.iter().filter_map(|one| Some(format!("\n{}: {}\n", one.name, in_line(one.error.as_ref()?))));
    table(&["table", "rows", "misfits", "files", "size", "lag", "changed"], tables.iter().map(row))
        + &String::from_iter(errors)
}

fn endpoint(servers: &ServerArg) -> anyhow::Result<String> {
    let scheme = if servers.security()?.tls.is_some() { "https" } else { "http" };
    Ok(format!("{scheme}://{}", servers.server.split(',').next().unwrap_or_default()))
}

const OWN_CA: &str =
    "With a private CA, DuckDB needs `set ca_cert_file = 'ca.pem';`, and Python needs that file in both
REQUESTS_CA_BUNDLE and SSL_CERT_FILE.
";

fn describe(one: &TableInfo, endpoint: &str) -> String {
    let (TableInfo { name, namespace, .. }, summary) = (one, listed(std::slice::from_ref(one)));
    let columns = table(
        &["column", "type", "field"],
        one.columns
            .iter()
            .map(|it| vec![it.name.clone(), it.type_name.clone(), it.field.clone().unwrap_or_default()]),
    );
    let (has_tls, address) = (endpoint.starts_with("https"), endpoint.rsplit('/').next().unwrap_or_default());
    let own_ca = if has_tls { OWN_CA } else { "" };
    format!(
        r#"{summary}
{columns}
As files, in mnt/{name}/data:
  lsfs mount {namespace} mnt --follow --detach --server {address}
DuckDB:
  install httpfs; load httpfs;
  create secret (type s3, endpoint '{address}', url_style 'path', use_ssl {has_tls}, key_id 'any', secret 'any');
  from read_parquet('s3://{namespace}/{name}/data/*.parquet', union_by_name = true);
pandas:
  import pandas
  s3 = {{"endpoint_url": "{endpoint}", "key": "any", "secret": "any", "use_listings_cache": False}}
  table = pandas.read_parquet("s3://{namespace}/{name}/data", storage_options=s3)
pyiceberg:
  from pyiceberg.table import StaticTable
  s3 = {{"s3.endpoint": "{endpoint}", "s3.region": "us-east-1", "s3.access-key-id": "any", "s3.secret-access-key": "any"}}
  table = StaticTable.from_metadata("s3://{namespace}/{name}", s3).scan().to_arrow()

If the cluster has users, `lsfs user s3-key NAME` prints the keys.
{own_ca}
The Iceberg catalog needs no keys. If the cluster has users, replace TOKEN with your token.
DuckDB, by the catalog:
  install iceberg; load iceberg;
  attach 'lsfs' as lsfs (type iceberg, endpoint '{endpoint}/v1/iceberg', token 'TOKEN');
  from lsfs.topics."{name}";
pyiceberg, by the catalog:
  from pyiceberg.catalog.rest import RestCatalog
  lsfs = RestCatalog("lsfs", uri="{endpoint}/v1/iceberg", token="TOKEN")
  table = lsfs.load_table(("topics", "{name}")).scan().to_arrow()
ClickHouse, by the catalog:
  set allow_database_iceberg = 1;
  create database lsfs engine = DataLakeCatalog('{endpoint}/v1/iceberg') settings catalog_type = 'rest', warehouse = 'lsfs', auth_header = 'Authorization: Bearer TOKEN';
  select * from lsfs.`topics.{name}`;
Spark, by the catalog, with iceberg-spark-runtime and iceberg-aws-bundle:
  set spark.sql.catalog.lsfs = org.apache.iceberg.spark.SparkCatalog;
  set spark.sql.catalog.lsfs.type = rest;
  set spark.sql.catalog.lsfs.uri = {endpoint}/v1/iceberg;
  set spark.sql.catalog.lsfs.token = TOKEN;
  set `spark.sql.catalog.lsfs.cache-enabled` = false;
  select * from lsfs.topics.`{name}`;
"#
    )
}

//! Snapshots, manifests and their expiry, in both versions of the state.

use std::collections::BTreeMap;

use proglog_table::{Change, Columns, Cursor, Stretch, TableState, metadata_path, relocate};
use serde_json::Value;

use super::files::file_of;
use super::{ALL, Table, records_of};

const LOCATION: &str = "s3://tables/t";
const HOUR_MS: i64 = 3_600_000;

/// A table with the metadata files in its folder.
pub(crate) struct Folder {
    pub(crate) state: TableState,
    pub(crate) files: BTreeMap<String, Vec<u8>>,
    published: Option<TableState>,
    version: u64,
    now_ms: i64,
}

impl Folder {
    pub(crate) fn new(is_legacy: bool) -> Folder {
        let mut state = TableState::new(1, Columns::default(), [1, 2]);
        state.current.cursors = vec![Cursor::default(); 4];
        if !is_legacy {
            state.migrate();
        }
        Folder { state, files: BTreeMap::new(), published: None, version: 7, now_ms: 1 }
    }

    pub(crate) fn append(&mut self, value: &str) {
        let table = &mut self.state.current;
        let mut converter = Table { columns: table.columns.clone(), ..Table::default() };
        let mut file = converter.build(ALL, &records_of(&[value])).remove(0).file;
        let from = table.cursors[3].next;
        (file.id, file.stretches) =
            ((self.version, from as u32), vec![Stretch { from, until: from + 1, ..ALL }]);
        (table.columns, table.cursors[3].next) = (converter.columns, from + 1);
        table.files.push(file);
        self.commit(Change::Rows);
    }

    fn commit(&mut self, change: Change) {
        for path in self.state.metric_sources() {
            self.state.load_metrics(&self.files[&path], LOCATION).unwrap();
        }
        self.files.extend(self.state.commit(change, LOCATION, self.now_ms).unwrap());
    }

    /// Returns the newest metadata file.
    pub(crate) fn publish(&mut self) -> Value {
        self.state.expire(self.now_ms, HOUR_MS);
        self.files
            .extend(self.state.finish(self.published.as_ref(), self.version, LOCATION, self.now_ms).unwrap());
        let paths = self.state.paths();
        self.files.retain(|path, _| paths.contains(path));
        assert!(paths.iter().all(|path| !path.starts_with("metadata/") || self.files.contains_key(path)));
        self.state = TableState::decode(&self.state.encode()).unwrap().unwrap();
        (self.published, self.version) = (Some(self.state.clone()), self.version + 3);
        let version = str::from_utf8(&self.files["metadata/version-hint.text"]).unwrap().parse().unwrap();
        serde_json::from_slice(&self.files[&metadata_path(version)]).unwrap()
    }

    fn has(&self, suffix: &str) -> bool {
        self.state.paths().iter().any(|path| path.ends_with(suffix))
    }
}

fn operations(metadata: &Value) -> String {
    let snapshots = metadata["snapshots"].as_array().unwrap();
    assert!(snapshots.windows(2).all(|pair| pair[1]["parent-snapshot-id"] == pair[0]["snapshot-id"]));
    Vec::from_iter(snapshots.iter().map(|it| it["summary"]["operation"].as_str().unwrap())).join(" ")
}

#[test]
fn each_snapshot_says_what_happened_and_keeps_its_files_for_the_history() {
    let mut folder = Folder::new(false);
    for value in [r#"{"a": 1}"#, r#"{"b": 1}"#, "{}"] {
        folder.append(value);
        folder.publish();
    }
    let (first, table) = (folder.state.current.files[0].paths(), &mut folder.state.current);
    table.replace(0..2, vec![file_of(90, vec![Stretch { until: 2, ..ALL }])]);
    folder.commit(Change::Files);
    folder.state.current.replace(0..1, vec![file_of(91, vec![Stretch { from: 1, until: 2, ..ALL }])]);
    folder.commit(Change::Files);
    folder.state.current.replace(0..1, Vec::new());
    folder.commit(Change::Files);
    let metadata = folder.publish();
    assert_eq!(operations(&metadata), "append append append replace overwrite delete");
    assert_eq!(
        (metadata["schemas"].as_array().unwrap().len(), &metadata["current-schema-id"]),
        (2, &1.into())
    );
    assert!((7..=10).all(|version| folder.has(&metadata_path(version))), "the versions have no gaps");
    assert_eq!(first.each_ref().map(|path| folder.has(path)), [true, false]);
    folder.now_ms += HOUR_MS;
    let metadata = folder.publish();
    assert_eq!(
        (operations(&metadata), metadata["schemas"].as_array().unwrap().len()),
        ("delete".to_string(), 1)
    );
    assert!(!folder.has(&first[0]));
}

#[test]
fn merged_manifests_stay_few_and_keep_the_bounds_of_their_files() {
    let mut folder = Folder::new(false);
    for number in 0..130 {
        folder.append(&format!(r#"{{"s": "bound {number:03}"}}"#));
        folder.now_ms += HOUR_MS;
        folder.publish();
    }
    let manifests = Vec::from_iter(folder.files.iter().filter(|(path, _)| path.contains("manifest-")));
    assert!(manifests.len() <= 20, "{} manifests", manifests.len());
    let all = String::from_iter(manifests.iter().map(|(_, bytes)| bytes.escape_ascii().to_string()));
    assert!((0..130).all(|number| all.matches(&format!("bound {number:03}")).count() == 2));
}

#[test]
fn a_copy_names_its_files_by_their_new_urls() {
    let mut folder = Folder::new(false);
    folder.append("{}");
    folder.publish();
    let locate = |path: &str| Some((format!("s3://bucket/{path}"), 1));
    for (path, bytes) in &folder.files {
        let copy =
            relocate(path, bytes, [LOCATION, "s3://bucket"], &locate).unwrap().escape_ascii().to_string();
        assert!(
            !copy.contains(LOCATION) && (copy.contains("s3://bucket") || path.ends_with(".text")),
            "{path}"
        );
    }
}

#[test]
fn version_1_is_written_until_its_migration_which_keeps_all_files() {
    let mut folder = Folder::new(true);
    for value in [r#"{"a": 1}"#, r#"{"b": 1}"#] {
        folder.append(value);
        assert_eq!(operations(&folder.publish()), "overwrite");
    }
    let written: Value = serde_json::from_slice(&folder.state.encode()).unwrap();
    assert_eq!((&written["version"], &written["files"][1]["columns"]), (&1.into(), &2.into()));
    let (paths, uuid) = (folder.state.paths(), folder.state.uuid.clone());
    folder.state.migrate();
    folder.commit(Change::Files);
    folder.append("{}");
    let metadata = folder.publish();
    assert_eq!(
        (operations(&metadata).as_str(), &metadata["table-uuid"]),
        ("overwrite replace append", &uuid.into())
    );
    assert!(folder.state.paths().is_superset(&paths) && folder.has(&metadata_path(11)));
    assert_eq!((&metadata["current-schema-id"], &metadata["current-snapshot-id"]), (&2.into(), &12.into()));
}

#[test]
fn a_golden_state_with_witnesses_and_a_second_column_decodes() {
    let golden = concat!(
        r#"{"version":1,"topic_id":3,"uuid":"","updated_ms":0,"#,
        r#""columns":{"format":"auto","chosen":{},"of_fields":["#,
        r#"{"name":"n","field":"n","type":"long"},{"name":"n_2","field":"n","type":"double"}]},"#,
        r#""cursors":[{"next":10,"last_batch":[2,10,-1]}],"#,
        r#""witnesses":{"0":[{"cursor":{"next":5,"last_batch":[2,5,77]},"producer":4503599627371496},"#,
        r#"{"cursor":{"next":9,"last_batch":[2,9,88]},"producer":null}]},"#,
        r#""files":[],"retired":[],"snapshots":[]}"#,
    );
    let state = TableState::decode(golden.as_bytes()).unwrap().unwrap();
    let cursor =
        |next: i64, checksum: i64| Cursor { next, last_batch: Some([2, next, checksum]), time_ms: None };
    assert_eq!(state.current.witnesses.cursors(0), [cursor(5, 77), cursor(9, 88)]);
    let mut table = Table { columns: state.current.columns, ..Table::default() };
    assert_eq!(table.add(&[r#"{"n": 1}"#, r#"{"n": 1.5}"#]), ["n=1", "n_2=1.5"]);
    assert!(!table.columns.is_outgrown());
}

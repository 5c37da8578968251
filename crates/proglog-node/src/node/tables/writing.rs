//! Writes records into Parquet files, and uploads files for one publication.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join;
use proglog_partition::tier::Publication;
use proglog_table::{
    BuiltFile, Columns, Cursor, DataFile, Evolution, FULL_WEIGHT, FileBuilder, Generation, LiveRecords,
    MetadataFile,
};
use proglog_wire::batch::BatchHeader;
use seekfs::manifest::File;
use tokio::time::Instant;

use super::Tables;
use super::error::Fallible;
use super::reading::{Backlog, Observer, TopicReader};
use super::schemas::schema_source;
use super::settings::TableSettings;
use crate::node::clock::now_ms;

/// After this time, a table lets the others have the thread, and one that is far behind publishes its files.
const TURN_TIME: Duration = Duration::from_secs(3);

pub(super) struct Writing<'a> {
    pub(super) tables: &'a Tables,
    pub(super) name: &'a str,
    pub(super) reader: TopicReader<'a>,
    pub(super) settings: TableSettings,
    pub(super) publication: Publication,
    pub(super) now_ms: i64,
    pub(super) evolution: Evolution,
    /// The columns that readers see, while files for a rebuild are written.
    pub(super) earlier: Option<Columns>,
    /// By their paths in the table's folder.
    uploaded: Vec<(String, File)>,
    /// The metadata among them, which a later snapshot of the same update may need.
    metadata: BTreeMap<String, Bytes>,
    data_files: u32,
}

impl<'a> Writing<'a> {
    pub(super) fn new(
        tables: &'a Tables,
        name: &'a str,
        id: u32,
        settings: TableSettings,
        publication: Publication,
    ) -> Writing<'a> {
        Writing {
            tables,
            name,
            reader: TopicReader { tables, name, id },
            settings,
            publication,
            now_ms: now_ms(&tables.replicas.env),
            evolution: Evolution::default(),
            earlier: None,
            uploaded: Vec::new(),
            metadata: BTreeMap::new(),
            data_files: 0,
        }
    }

    /// It is greater than all before it in this folder, also than those of a table that was removed. So no path gets other bytes.
    pub(super) fn version(&self) -> u64 {
        self.publication.view.version().0
    }

    /// The URL of the table's folder.
    pub(super) fn location(&self) -> String {
        format!("s3://{}/{}", self.tables.namespace, self.name)
    }

    fn builder(&self, table: &Generation) -> FileBuilder {
        let used = table.columns.used_schemas.clone();
        let mut builder = FileBuilder::new(
            table,
            schema_source(&self.tables.replicas.meta, self.name, &self.settings, used),
        );
        (builder.earlier, builder.evolution) = (self.earlier.clone(), self.evolution);
        builder
    }

    /// Writes files until the backlog is empty, or `goes_on` says no after one. Each is uploaded while the next is converted.
    /// Returns the files with rows, and how many records it has taken.
    async fn files(
        &mut self,
        table: &mut Generation,
        mut backlog: Backlog,
        live: Option<&Arc<LiveRecords>>,
        observe: impl Fn(&mut Generation, u32, Cursor, &[BatchHeader]) + Sync,
        goes_on: impl Fn() -> bool,
    ) -> Fallible<(Vec<DataFile>, usize)> {
        let (reader, mut files, mut records, mut built) = (self.reader, Vec::new(), 0, Vec::new());
        if backlog.is_empty() {
            return Ok((files, records));
        }
        let (mut workshop, mut turn_begun) = (self.tables.workshop.lock().await, Instant::now());
        loop {
            let mut builder = self.builder(table);
            builder.live = live.cloned();
            let converting = async {
                let observe: Observer<'_> =
                    &mut |partition, cursor, headers| observe(table, partition, cursor, headers);
                let builder = reader.fill(builder, &mut backlog, &mut workshop, observe).await?;
                records += builder.records;
                Ok(workshop.run(move || builder.finish()).await??)
            };
            ((built, table.columns), ()) = try_join(converting, self.upload_all(built, &mut files)).await?;
            if backlog.is_empty() || !goes_on() {
                break;
            }
            if turn_begun.elapsed() >= TURN_TIME {
                self.upload_all(std::mem::take(&mut built), &mut files).await?;
                drop(workshop);
                (workshop, turn_begun) = (self.tables.workshop.lock().await, Instant::now());
            }
        }
        self.upload_all(built, &mut files).await?;
        if files.iter().map(|file| file.weight).sum::<u64>() >= FULL_WEIGHT / 2 {
            // The next table has buffers of other sizes, which would lie beside the freed ones.
            workshop.run(lsfs::io::return_freed_memory).await?;
        }
        Ok((files, records))
    }

    /// Adds records up to `goal` for a while, and returns the weight of their files. After an error, `table` must not be used.
    pub(super) async fn append(&mut self, table: &mut Generation, goal: &[Range<i64>]) -> Fallible<u64> {
        let (backlog, begun, replicas) =
            (Backlog::new(table.unread(goal), &table.cursors), Instant::now(), &self.tables.replicas);
        let observe = |table: &mut Generation, partition: u32, cursor, headers: &[BatchHeader]| {
            table.cursors[partition as usize] = cursor;
            for header in headers {
                table.witnesses.note(partition, header);
                let (history, most) = table.history(partition);
                history.note(header, most);
            }
        };
        // A failure discards all files of the update. So after one, each is published by itself, up to the fault.
        let is_failing = self.tables.note(self.reader.id, |progress| progress.error.is_some());
        let goes_on = || !is_failing && begun.elapsed() < TURN_TIME && replicas.room_in_store() > 0;
        let (files, _) = self.files(table, backlog, None, observe, goes_on).await?;
        let weight = files.iter().map(|file| file.weight).sum();
        table.files.extend(files);
        Ok(weight)
    }

    /// Writes files for a whole backlog, or for those of its records that are `live`. Also returns how many it has taken.
    pub(super) async fn write_all(
        &mut self,
        table: &mut Generation,
        backlog: Backlog,
        live: Option<&Arc<LiveRecords>>,
    ) -> Fallible<(Vec<DataFile>, usize)> {
        self.files(table, backlog, live, |_, _, _, _| {}, || true).await
    }

    async fn upload_all(&mut self, built: Vec<BuiltFile>, files: &mut Vec<DataFile>) -> Fallible<()> {
        for built in built.into_iter().filter(|built| built.file.rows > 0) {
            files.push(self.upload_data(built).await?);
        }
        Ok(())
    }

    pub(super) async fn empty_file(&mut self, table: &Generation) -> Fallible<DataFile> {
        let (mut built, _) = self.builder(table).finish()?;
        self.upload_data(built.pop().expect("a builder gives at least one file")).await
    }

    async fn upload_data(&mut self, BuiltFile { file, bytes }: BuiltFile) -> Fallible<DataFile> {
        self.data_files += 1;
        let file = DataFile { id: (self.version(), self.data_files), written_ms: self.now_ms, ..file };
        self.upload(&file.paths(), bytes.into()).await.map(|()| file)
    }

    pub(super) async fn upload_metadata(&mut self, files: Vec<MetadataFile>) -> Fallible<()> {
        for (path, bytes) in files {
            let bytes = Bytes::from(bytes);
            self.upload(std::slice::from_ref(&path), bytes.clone()).await?;
            self.metadata.insert(path, bytes);
        }
        Ok(())
    }

    /// A metadata file of this update or of an earlier one.
    pub(super) async fn read_metadata(&self, path: &str) -> Fallible<Option<Bytes>> {
        if let Some(bytes) = self.metadata.get(path) {
            return Ok(Some(bytes.clone()));
        }
        let Ok(file) = self.publication.view.file(&format!("{}/{path}", self.name)) else { return Ok(None) };
        Ok(Some(self.tables.store()?.read(&file, 0..file.about().size).await?))
    }

    /// Uploads one object for all these paths.
    async fn upload(&mut self, paths: &[String], bytes: Bytes) -> Fallible<()> {
        let whole = |path: &String| format!("{}/{path}", self.name);
        if let Some(shared) = self.tables.replicas.tier() {
            shared.wait_for_budget(bytes.len()).await;
        }
        let file = self.tables.store()?.upload(&whole(&paths[0]), bytes, false).await?;
        let key = Some(file.key_in(&self.tables.namespace).into());
        let alias = |path: &String| {
            (path.clone(), File { path: whole(path).into(), key: key.clone(), ..file.clone() })
        };
        self.uploaded.extend(paths[1..].iter().map(alias));
        self.uploaded.push((paths[0].clone(), file));
        Ok(())
    }

    /// Publishes the changes after which the table's folder has only these paths.
    pub(super) async fn publish(mut self, paths: &BTreeSet<String>, plain: &[DataFile]) -> Fallible<()> {
        // The files of a rebuild get their paths for plain readers with the swap.
        for [kept, alias] in plain.iter().map(DataFile::paths) {
            let tree = self.publication.view.tree();
            let [kept, whole] = [&kept, &alias].map(|path| format!("{}/{path}", self.name));
            if let (Some(file), None) = (tree.file(&kept), tree.file(&whole)) {
                let key = Some(file.key_in(&self.tables.namespace).into());
                self.uploaded.push((alias, File { path: whole.into(), key, ..file.clone() }));
            }
        }
        self.publication.retain(self.name, |path| paths.contains(path));
        let kept = self.uploaded.into_iter().filter(|(path, _)| paths.contains(path));
        kept.for_each(|(_, file)| self.publication.put(file));
        self.publication.publish().await?;
        Ok(())
    }
}

//! Reads a topic into Parquet files, and uploads them for one publication.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proglog_partition::partition::FetchError;
use proglog_partition::tier::Publication;
use proglog_schema::RecordPart;
use proglog_table::{Columns, Cursor, DataFile, FULL_WEIGHT, FileBuilder, Stretch, Witnesses, fingerprint};
use proglog_wire::batch::{BatchHeader, each_verified};
use seekfs::manifest::File;
use tokio::time::timeout;

use super::Tables;

const READ_BYTES: usize = 2 << 20;
/// A replica gets what its leader has decided within this time.
const FOLLOW_TIME: Duration = Duration::from_secs(5);
/// A read may wait for the object store.
const READ_TIME: Duration = Duration::from_secs(60);

pub(super) type Fallible<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

enum Read {
    Batches(Bytes),
    /// Retention has just deleted the records before this offset.
    BeginsAt(i64),
}

pub(super) struct Writing<'a> {
    pub(super) tables: &'a Tables,
    pub(super) name: &'a str,
    id: u32,
    pub(super) publication: Publication,
    /// By their paths in the table's folder.
    uploaded: Vec<(String, File)>,
    data_files: u32,
}

impl<'a> Writing<'a> {
    pub(super) fn new(tables: &'a Tables, name: &'a str, id: u32, publication: Publication) -> Writing<'a> {
        Writing { tables, name, id, publication, uploaded: Vec::new(), data_files: 0 }
    }

    /// It is greater than all before it in this folder, also than those of a table that was removed. So no path gets other bytes.
    pub(super) fn snapshot_id(&self) -> u64 {
        self.publication.view.version().0
    }

    /// Committed batches from an offset on, which the partition's leader has decided.
    async fn read(&self, partition: u32, offset: i64, bytes: usize) -> Result<Read, String> {
        let read = async {
            let reader = self.tables.router.reader(self.name, partition as i32).await?;
            self.tables.with_topic(self.id, |_, _| ()).ok_or("the table was removed")?;
            timeout(FOLLOW_TIME, reader.wait_for(offset))
                .await
                .map_err(|_| "no replica that is in reach has it")?;
            match timeout(READ_TIME, reader.peek(offset, bytes)).await? {
                Err(FetchError::OutOfRange { start, .. }) if start > offset => Ok(Read::BeginsAt(start)),
                Ok(Ok(batches)) if batches.is_empty() => Err("the replica has no batch there".into()),
                read => Fallible::Ok(Read::Batches(read??)),
            }
        };
        read.await
            .map_err(|error| format!("offset {offset} of partition {partition} cannot be read: {error}"))
    }

    /// Whether the batch before a cursor is still the one that was read.
    pub(super) async fn continues(&self, partition: u32, cursor: &Cursor) -> Fallible<bool> {
        Ok(match self.read(partition, cursor.next - 1, 1).await? {
            Read::Batches(batches) => cursor.last_batch == Some(fingerprint(&BatchHeader::decode(&batches)?)),
            Read::BeginsAt(_) => true,
        })
    }

    fn builder(&self, columns: &Columns) -> FileBuilder {
        let schemas = self.tables.replicas.meta.read(|state| Arc::clone(state.schemas()));
        let subject = RecordPart::Value.subject(self.name);
        FileBuilder::new(columns.clone(), Box::new(move |id| schemas.load(id, &subject)))
    }

    /// Takes as much from `left` as one file holds. Returns that, unless it would have no rows, and how far partitions were read.
    pub(super) async fn file(
        &mut self,
        columns: &mut Columns,
        left: &mut VecDeque<Stretch>,
        witnesses: &mut Witnesses,
    ) -> Fallible<(Option<DataFile>, BTreeMap<u32, Cursor>)> {
        if left.is_empty() {
            return Ok(Default::default());
        }
        let mut workshop = self.tables.workshop.lock().await;
        let (mut builder, mut cursors) = (self.builder(columns), BTreeMap::new());
        while !builder.is_full()
            && let Some(wanted @ Stretch { partition, from, until }) = left.pop_front()
        {
            let cursor = match self.read(partition, from, READ_BYTES).await? {
                Read::BeginsAt(start) => Cursor { next: start.min(until), last_batch: None },
                Read::Batches(batches) => {
                    let pushed = batches.clone();
                    let cursor;
                    (cursor, builder) =
                        workshop.run(move || Ok((builder.push(wanted, &pushed)?, builder))).await?;
                    let cursor: Cursor = cursor
                        .ok_or_else(|| format!("partition {partition} has no batch at offset {from}"))?;
                    each_verified(&batches)
                        .take_while(|(header, _)| header.next_offset() <= cursor.next)
                        .for_each(|(header, _)| witnesses.note(partition, &header));
                    cursor
                }
            };
            cursors.insert(partition, cursor);
            if cursor.next < until {
                left.push_front(Stretch { from: cursor.next, ..wanted });
            }
        }
        let (file, bytes);
        (file, bytes, *columns) = workshop.run(move || builder.finish()).await?;
        let is_large = file.weight >= FULL_WEIGHT / 2;
        let file = if file.rows > 0 { Some(self.upload_data(file, bytes).await?) } else { None };
        if is_large {
            // The next file has buffers of other sizes, which would lie beside the freed ones.
            workshop
                .run(|| {
                    lsfs::io::return_freed_memory();
                    Ok(())
                })
                .await?;
        }
        Ok((file, cursors))
    }

    pub(super) async fn empty_file(&mut self, columns: &Columns) -> Fallible<DataFile> {
        let (file, bytes, _) = self.builder(columns).finish()?;
        self.upload_data(file, bytes).await
    }

    async fn upload_data(&mut self, file: DataFile, bytes: Vec<u8>) -> Fallible<DataFile> {
        self.data_files += 1;
        let file = DataFile { id: (self.snapshot_id(), self.data_files), ..file };
        self.upload(&file.paths(), bytes).await.map(|()| file)
    }

    /// Uploads one object for all these paths.
    pub(super) async fn upload(&mut self, paths: &[String], bytes: Vec<u8>) -> Fallible<()> {
        let whole = |path: &String| format!("{}/{path}", self.name);
        if let Some(shared) = self.tables.replicas.tier() {
            shared.wait_for_budget(bytes.len()).await;
        }
        let file = self.tables.tier()?.upload(&whole(&paths[0]), bytes.into(), false).await?;
        let key = Some(file.key_in(&self.tables.namespace).into());
        self.uploaded.extend(
            paths[1..].iter().map(|path| {
                (path.clone(), File { path: whole(path).into(), key: key.clone(), ..file.clone() })
            }),
        );
        self.uploaded.push((paths[0].clone(), file));
        Ok(())
    }

    /// The changes after which the table's folder has only these paths.
    pub(super) fn keep_only(mut self, paths: &BTreeSet<String>) -> Publication {
        self.publication.retain(self.name, |path| paths.contains(path));
        self.uploaded
            .into_iter()
            .filter(|(path, _)| paths.contains(path))
            .for_each(|(_, file)| self.publication.put(file));
        self.publication
    }
}

//! For bench/python.py: the same reads by index without Python. `reads DIR RECORDS STEP` prints records a second.

use std::time::Instant;

use lsfs::{RecordStream, StreamOptions};

fn main() -> anyhow::Result<()> {
    let [_, dir, records, step] = &std::env::args().collect::<Vec<_>>()[..] else {
        anyhow::bail!("usage: reads DIR RECORDS STEP");
    };
    let (records, step) = (records.parse::<u64>()?, step.parse::<u64>()?);
    let stream = RecordStream::open(dir, StreamOptions::default())?;
    (0..records).try_for_each(|_| stream.append_buffered(0, &[7; 256]).map(drop))?;
    stream.sync()?;
    let read_all = || (0..records).try_for_each(|turn| stream.read(turn * step % records).map(drop));
    read_all()?;
    let begun = Instant::now();
    read_all()?;
    println!("{}", records as f64 / begun.elapsed().as_secs_f64());
    Ok(stream.close()?)
}

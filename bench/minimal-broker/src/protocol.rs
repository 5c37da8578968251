//! One version of each of the four requests that a producer sends.

const PRODUCE: i16 = 0;
const FETCH: i16 = 1;
const METADATA: i16 = 3;
const API_VERSIONS: i16 = 18;
const INIT_PRODUCER_ID: i16 = 22;
/// librdkafka sends today's batches only to a broker that also names `Fetch`.
const VERSIONS: [(i16, i16); 5] =
    [(PRODUCE, 3), (FETCH, 4), (METADATA, 4), (API_VERSIONS, 0), (INIT_PRODUCER_ID, 0)];
const UNSUPPORTED_VERSION: i16 = 35;
const NULL: i16 = -1;
const NODE: i32 = 1;

/// Appends big-endian integers.
macro_rules! put {
    ($out:expr, $($value:expr),+) => {{ $($out.extend($value.to_be_bytes());)+ }};
}

struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, bytes: i32) -> Option<&'a [u8]> {
        self.0.split_off(..bytes.max(0) as usize)
    }

    fn i16(&mut self) -> Option<i16> {
        Some(i16::from_be_bytes(self.take(2)?.try_into().ok()?))
    }

    fn i32(&mut self) -> Option<i32> {
        Some(i32::from_be_bytes(self.take(4)?.try_into().ok()?))
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        self.i16().and_then(|bytes| self.take(bytes.into()))
    }
}

fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    put!(out, text.len() as i16);
    out.extend(text);
}

/// Appends the response with its length. `None` for any other request.
pub(crate) fn respond(request: &[u8], port: u16, out: &mut Vec<u8>) -> Option<()> {
    let (mut fields, start) = (Fields(request), out.len());
    let (key, version, correlation_id) = (fields.i16()?, fields.i16()?, fields.i32()?);
    let _client_id = fields.string()?;
    put!(out, 0i32, correlation_id);
    match key {
        PRODUCE => produce(fields, out)?,
        METADATA => metadata(fields, port, out)?,
        API_VERSIONS => {
            put!(out, if version == 0 { 0 } else { UNSUPPORTED_VERSION }, VERSIONS.len() as i32);
            VERSIONS.iter().for_each(|(key, version)| put!(out, key, version, version));
        }
        // The throttle time, the error, the producer and its epoch.
        INIT_PRODUCER_ID => put!(out, 0i32, 0i16, 1i64, 0i16),
        _ => return None,
    }
    let length = (out.len() - start - 4) as i32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    Some(())
}

fn produce(mut fields: Fields<'_>, out: &mut Vec<u8>) -> Option<()> {
    let (_transactional_id, _acks, _timeout) = (fields.string()?, fields.i16()?, fields.i32()?);
    let topics = fields.i32()?;
    put!(out, topics);
    for _ in 0..topics {
        put_string(out, fields.string()?);
        let partitions = fields.i32()?;
        put!(out, partitions);
        for _ in 0..partitions {
            // The partition, the error, the offset and the append time.
            put!(out, fields.i32()?, 0i16, 0i64, -1i64);
            fields.i32().and_then(|bytes| fields.take(bytes))?;
        }
    }
    // The throttle time.
    put!(out, 0i32);
    Some(())
}

fn metadata(mut fields: Fields<'_>, port: u16, out: &mut Vec<u8>) -> Option<()> {
    let topics = fields.i32()?.max(0);
    // The throttle time and one broker, then its rack, the cluster's id and the controller.
    put!(out, 0i32, 1i32, NODE);
    put_string(out, b"127.0.0.1");
    put!(out, i32::from(port), NULL, NULL, NODE, topics);
    for _ in 0..topics {
        let name = fields.string()?;
        let number = str::from_utf8(name).ok()?.trim_start_matches(|letter: char| !letter.is_ascii_digit());
        let partitions = number.parse::<u16>().map_or(1, i32::from);
        put!(out, 0i16);
        put_string(out, name);
        put!(out, 0i8, partitions);
        // The error, the partition, its leader, its replicas and its ISR.
        (0..partitions).for_each(|partition| put!(out, 0i16, partition, NODE, 1i32, NODE, 1i32, NODE));
    }
    Some(())
}

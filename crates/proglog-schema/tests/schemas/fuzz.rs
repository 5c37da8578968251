//! Fuzz targets for schemas and their records. The first byte selects one of the samples, and its text or binary form.

use base64::prelude::{BASE64_STANDARD, Engine};
use lsfs_proof::fuzz_target;
use proglog_schema::Format;

use crate::records::{SAMPLES, encode};
use crate::{parse, schema};

const TEXT: u8 = 0;
const BINARY: u8 = 1;

fn seed(sample: usize, form: u8, bytes: &[u8]) -> Vec<u8> {
    [&[2 * sample as u8 + form][..], bytes].concat()
}

/// The inverse of [`seed`].
fn split(input: &[u8]) -> Option<(usize, u8, &[u8])> {
    let (first, bytes) = input.split_first()?;
    Some((usize::from(first / 2) % SAMPLES.len(), first % 2, bytes))
}

#[test]
fn fuzzed_schemas_are_refused_or_kept_as_they_are() {
    let schemas = SAMPLES.map(|(format, text, _)| schema(format, text));
    let mut seeds = Vec::new();
    for (sample, (_, text, _)) in SAMPLES.into_iter().enumerate() {
        seeds.push(seed(sample, TEXT, text.as_bytes()));
        if let Ok(descriptor) = BASE64_STANDARD.decode(schemas[sample].serialized().unwrap()) {
            seeds.push(seed(sample, BINARY, &descriptor));
        }
    }
    fuzz_target(&seeds, |input| {
        let Some((sample, form, bytes)) = split(input) else { return };
        let (format, sound) = (SAMPLES[sample].0, &schemas[sample]);
        let text = if form == TEXT {
            String::from_utf8_lossy(bytes).into_owned()
        } else {
            BASE64_STANDARD.encode(bytes)
        };
        let Ok(parsed) = parse(format, &text) else { return };
        assert_eq!(
            parse(format, &parsed.source.text).map(|again| again.digest).as_ref(),
            Ok(&parsed.digest),
            "{text}"
        );
        assert_eq!(parsed.reads(&parsed), Ok(()), "{text}");
        let _either_is_fine = (parsed.reads(sound), sound.reads(&parsed), parsed.check_defaults());
    });
}

#[test]
fn fuzzed_records_become_json_and_what_is_encoded_is_decoded() {
    let (mut seeds, mut codecs) = (Vec::new(), Vec::new());
    for (sample, (format, text, json)) in SAMPLES.into_iter().enumerate() {
        codecs.push((schema(format, text), schema(format, text).into_encoder(1, None).unwrap()));
        seeds.push(seed(sample, BINARY, &encode(format, text, json, false).unwrap()));
        seeds.push(seed(sample, TEXT, json.as_bytes()));
    }
    fuzz_target(&seeds, |input| {
        let Some((sample, form, bytes)) = split(input) else { return };
        let (parsed, encoder) = &codecs[sample];
        if form == TEXT {
            for record in [false, true].into_iter().flat_map(|is_row| encoder.encode(bytes, is_row)) {
                assert!(parsed.decode(&record[5..]).is_ok(), "{}", bytes.escape_ascii());
            }
        } else if let Ok(json) = parsed.decode(bytes) {
            assert!(serde_json::from_str::<serde::de::IgnoredAny>(&json).is_ok(), "{json}");
        }
    });
}

#[test]
fn fuzzed_patterns_match_or_are_refused() {
    let seeds = [r"^(?!/)[\w-.\u00e9]{1,25}\b$", r"(?<n>\p{L}|[^\cJ[:alpha:]])\k<n>\ud83d\ude00{,2}"]
        .map(|it| it.as_bytes().to_vec());
    fuzz_target(&seeds, |input| {
        let text = serde_json::json!({"pattern": String::from_utf8_lossy(input)}).to_string();
        if let Ok(record) = encode(Format::Json, &text, r#""a-é""#, false) {
            assert_eq!(record, r#""a-é""#.as_bytes());
        }
    });
}

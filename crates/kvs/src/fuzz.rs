//! One fuzz target for all parsers of the crate. Each gets every input.

use lsfs_proof::{budget, format_examples, fuzz_with_rounds};

use crate::command::{Action, Command, encode_set};
use crate::root::Root;
use crate::{Compression, JsonLines, Position, hint, index, runs};

#[test]
fn no_parser_panics() {
    let examples = format_examples("kvs example");
    // A command is the kind of its frame, and then the body.
    let mut seeds: Vec<Vec<u8>> = vec![
        [vec![0x92], examples["moved_remove"].clone()].concat(),
        b"1122334455667788-3-4096".to_vec(),
        b"{\"key\":\"k\",\"value\":null}\n{\"key_base64\":\"/wA=\",\"value\":\"v\"}\n".to_vec(),
    ];
    let value = b"one line like the other\n".repeat(50);
    for compression in [Compression::None, Compression::Lz4, Compression::Zstd] {
        let set = encode_set(b"key", &value, compression);
        seeds.push([vec![set.kind], set.body()].concat());
    }
    seeds.extend(examples.into_values());
    fuzz_with_rounds(&seeds, budget("PROGLOG_FUZZ_ROUNDS", 3000, 100_000), |input| {
        if let Some((&kind, body)) = input.split_first()
            && let Ok(Command { action: Action::Set(value), .. }) = Command::decode(kind, body)
            && let Ok(bytes) = value.to_vec()
        {
            assert_eq!(bytes.len(), value.raw_bytes as usize);
        }
        let _root = Root::decode(input);
        hint::examples::decode_any(input);
        index::examples::decode_any(input);
        runs::examples::decode_any(input);
        let _position = String::from_utf8_lossy(input).parse::<Position>();
        let mut lines = JsonLines::new(input);
        while let Ok(Some(_)) = lines.next_change() {}
    });
}

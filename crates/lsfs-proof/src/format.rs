//! The worked examples of docs/format.md.

use std::collections::BTreeMap;
use std::path::Path;

/// The text of docs/format.md.
pub fn format_document() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/format.md");
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The bytes of each block after `<!-- KIND: NAME -->`, by name. They are written in hex, a remark after `#`; `00*24`
/// stands for 24 zero bytes.
///
/// # Panics
/// If the document is not there, or an example has another form or occurs twice.
pub fn format_examples(kind: &str) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for part in format_document().split(&format!("<!-- {kind}: ")).skip(1) {
        let (name, rest) = part
            .split_once(" -->\n```text\n")
            .unwrap_or_else(|| panic!("example {:?} is not followed by a text block", part.lines().next()));
        let (body, _) = rest.split_once("\n```").expect("the block ends");
        let words = body.lines().flat_map(|line| line.split('#').next().unwrap_or("").split_whitespace());
        let bytes = words.flat_map(|word| {
            let (hex, count) = word.split_once('*').unwrap_or((word, "1"));
            assert_eq!(hex.len(), 2, "example {name}: {word:?}");
            let byte = u8::from_str_radix(hex, 16).unwrap_or_else(|_| panic!("example {name}: {word:?}"));
            vec![byte; count.parse().expect("a count")]
        });
        let earlier = found.insert(name.to_string(), bytes.collect::<Vec<u8>>());
        assert!(earlier.is_none(), "example {name} occurs twice");
    }
    found
}

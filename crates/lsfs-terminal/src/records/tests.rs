use clap::{Args, FromArgMatches};
use lsfs_proof::{Choices, budget, fuzz_with_rounds, setting};

use super::*;
use crate::text::TextReader;

#[derive(Debug, Default, PartialEq)]
struct Got {
    records: Vec<String>,
    said: String,
}

impl Target for Got {
    fn take(&mut self, record: Record<'_>) -> anyhow::Result<()> {
        let [key, value] =
            [record.key, record.value].map(|bytes| bytes.map_or("-".into(), String::from_utf8_lossy));
        self.records.push(format!("{key}={value}"));
        Ok(())
    }

    fn before_read(&mut self, _: &Input) -> anyhow::Result<bool> {
        Ok(true)
    }

    fn warn(&mut self, text: &str) {
        self.said += text;
    }
}

struct Pieces<'a>(&'a [u8], u64);

impl Read for Pieces<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        (&mut self.0).take(self.1).read(buf)
    }
}

/// Reads at once and byte by byte, which must give the same.
fn read(flags: &str, input: impl AsRef<[u8]>) -> Got {
    let [whole, piecemeal] = read_both_ways(flags, input.as_ref());
    assert_eq!(whole, piecemeal, "{flags}: {}", input.as_ref().escape_ascii());
    whole
}

fn read_both_ways(flags: &str, input: &[u8]) -> [Got; 2] {
    let command = InputArgs::augment_args(clap::Command::new("load"));
    let args = InputArgs::from_arg_matches(
        &command.get_matches_from(format!("load --input-format {flags}").split(' ')),
    )
    .unwrap();
    let format = args.format(Format::Lines).unwrap();
    [u64::MAX, 1].map(|piece| {
        let (mut got, mut parsing) = (Got::default(), Parsing::new(&args, format));
        let mut text = TextReader::new(Pieces(input, piece), format != Format::Lines);
        let mut out = Out {
            target: &mut got,
            line: 1,
            to_skip: args.skip,
            limit: ByteSize(1 << 20),
            has_doubted: false,
        };
        let error =
            std::iter::from_fn(|| parsing.read(&mut text, &mut out).transpose()).find_map(Result::err);
        let line = out.line;
        got.said.extend(error.map(|error| format!("line {line}: {}", error.downcast::<BadInput>().unwrap())));
        got
    })
}

fn saved_everywhere(text: &str) -> Vec<Vec<u8>> {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = |unit: fn(u16) -> [u8; 2]| Vec::from_iter(windows.encode_utf16().flat_map(unit));
    let plain = [text, text.trim_end(), &windows, &windows[3..]].map(Vec::from);
    [&plain[..], &[utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), utf16(u16::to_le_bytes)[2..].to_vec()]]
        .concat()
}

const ROWS: [&str; 2] =
    [r#"{"id":"007","name":"Zoë 🦀","sum":"1,50"}"#, r#"{"id":"1669859068457630241","name":"","sum":"2"}"#];
const KEYS: [&str; 2] = ["007", "1669859068457630241"];

fn expect_rows(format: &str, text: &str) {
    for saved in saved_everywhere(text) {
        assert_eq!(read(format, &saved).records, ROWS.map(|row| format!("-={row}")), "{text}");
        let keyed = read(&format!("{format} --key-field id"), &saved).records;
        assert_eq!(keyed, [0, 1].map(|at| format!("{}={}", KEYS[at], ROWS[at])), "{text}");
    }
}

#[test]
fn a_table_is_the_same_however_it_was_saved() {
    let table = "id;name;sum\n007;Zoë 🦀;1,50\n1669859068457630241;;2\n";
    let commas = table.replace("1,50", "\"1,50\"").replace(';', ",");
    let quoted = String::from_iter(table.lines().map(|line| format!("\"{}\"\n", line.replace(';', "\",\""))));
    for title in [
        "",
        "sep=;\n",
        "Orders, March\n",
        "Orders;;\n;;\n",
        "Orders\nMade;today\n\n",
        "A\nB\nC\nD\n",
        ";;\n\n",
        "# a; b\n",
    ] {
        expect_rows("csv", &format!("{title}{table}"));
    }
    for (from, to) in
        [(";", "\t"), (";", "|"), (";", "; "), ("\n", "\r"), ("\n", ";;\n"), ("\n", "\n\n;;\n \n")]
    {
        expect_rows("csv", &table.replace(from, to));
    }
    expect_rows("csv", &commas);
    expect_rows("CSV", &format!("#TYPE System.Object\n{quoted}"));
    expect_rows("tsv", &table.replace(';', "\t"));
    expect_rows("csv --header-line 2", &format!("\"a;b;c\n{table}"));
    expect_rows("csv --columns id,name,sum", table.split_once('\n').unwrap().1);
}

#[test]
fn json_is_the_same_however_it_was_saved() {
    let pretty = ROWS.map(|row| row.replace("\",\"", "\",\n  \"").replace(':', ":  "));
    for rows in [ROWS.map(String::from), pretty] {
        for format in ["jsonl", "json"] {
            expect_rows(format, &(rows.join("\n\n") + "\n"));
        }
        for format in ["json-array", "json"] {
            expect_rows(format, &format!("[ {} ]\n", rows.join(",")));
        }
    }
}

#[test]
fn text_is_the_same_however_it_was_saved_and_lines_warn_once() {
    for (at, saved) in saved_everywhere("ann:\nbob:ë\n").iter().enumerate() {
        assert_eq!(read("text -K : -Z", saved).records, ["ann=-", "bob=ë"]);
        assert_eq!(read("lines", saved).said.matches("--input-format text").count(), usize::from(at > 1));
        assert_eq!(crate::text::read_secret_line(&saved[..]).unwrap(), "ann:");
    }
}

#[test]
fn odd_input_is_read_whole_or_named() {
    for (flags, input, records, said) in [
        ("lines -K ,", &b"a;1\n"[..], &["-=a;1"][..], "in no line"),
        ("lines --skip 1", b"a\nb\r", &["-=b\r"], "CRLF"),
        ("text", b"a\rb\r", &[], "line 1: it has a carriage return"),
        ("text", b"\xff\xfea\0\n\0b", &["-=a"], "line 2: it begins as UTF-16"),
        ("csv", b"\x1f\x8b\x08\0", &[], "gzip"),
        ("csv", b"PK\x03\x04", &[], "Excel"),
        ("csv", b"", &[], ""),
        ("csv", b"a;b, c\n1;2,5\n", &[r#"-={"a":"1","b, c":"2,5"}"#], "fits too"),
        ("csv", b"#TYPE x\na\n1\n", &[r#"-={"a":"1"}"#], "line 2 is taken"),
        ("csv", b"A, B\na,b\n", &[r#"-={"A":"a","B":"b"}"#], "--header-line 2"),
        ("csv", b"sum\n1,50\n2,30\n", &[], "line 2: the header"),
        ("csv", b"a, b\n1, \"x, y\"\n", &[], "space before its quote"),
        ("csv --key-field a", b"a,\n1,x\n2,\n", &[r#"1={"a":"1","column2":"x"}"#, r#"2={"a":"2"}"#], ""),
        ("json --key-field a", br#"{"a":{"0":1}}"#, &[], "an object"),
        ("json", br#"{"timestamp":1798430000,"value":1}"#, &["-=1"], "seconds"),
        ("csv", b",a\n0,x\n", &[r#"-={"column1":"0","a":"x"}"#], ""),
        ("csv", b"a\nx\ny;z\n", &[r#"-={"a":"x"}"#, r#"-={"a":"y;z"}"#], ""),
        ("csv", b"1,x\n2,y\n", &[r#"-={"1":"2","x":"y"}"#], "--columns"),
        (
            "csv --key-field A --value-field b",
            b"a,b\r\n1,\"x\n\"\"y\"\r\n2\r\n",
            &["1=x\n\"y"],
            "line 4: it has 1 cell",
        ),
        ("csv", b"a,b\n1,2,3\n4,5,6\n", &[], "line 2: it has 3 cells"),
        ("csv", b"a,b\n1,\"x\n2,y\n", &[], "line 2: a quote is never closed"),
        ("csv", b"a,b\n1,\"x\n2,\"y\"\n", &[], "line 2: a quoted cell"),
        ("csv", b"a,b\n1,Zo\xeb\n", &[], "line 2: it is not UTF-8"),
        ("csv", b"a,a\n1,2\n", &[], "two columns"),
        ("csv --key-field c", b"a;b\n1;2\n", &[], r#"but "a", "b""#),
        ("csv --key-field a", b"a,b\n,2\n", &[], "line 2: its cell for --key-field is empty"),
        ("csv --header-line 9", b"a,b\n", &[], "ends before"),
        ("tsv --value-field b", b"a\tb\n1\t\"Big\" deal\n2\tx\n", &["-=\"Big\" deal", "-=x"], ""),
        ("json", br#"{"key":7,"value":1.10e400} {"key":"k","value":null}"#, &["7=1.10e400", "k=-"], ""),
        ("json", br#"{"key":"k","vaule":1}"#, &[], "cannot have \"vaule\""),
        ("json", br#"{"key":"k"}"#, &[], "neither value"),
        ("json", b"[1,\n23", &["-=1"], "line 2: the input ends"),
        ("jsonl", b"{}\n{\"a\":1\n{}\n", &["-={}"], "line 2: it is not JSON"),
        ("jsonl", b"1,2\n", &[], "line 1: it is not JSON"),
        ("jsonl", b"[1]\n", &["-=[1]"], "json-array"),
        (
            "jsonl --key-field a.b --value-field a",
            b"{\"a\":{\"b\":1}}\n{\"c\":1}",
            &["1={\"b\":1}"],
            "line 2: there is no field",
        ),
        ("json-array", b"{\"data\":[]}", &[], "no JSON array"),
    ] {
        let got = read(flags, input);
        assert!(
            got.records == records && got.said.contains(said) && got.said.is_empty() == said.is_empty(),
            "{}: {got:?}",
            input.escape_ascii()
        );
    }
}

/// No input may panic. After a zero, each byte chooses a word, and the records in that text are checked too.
#[test]
fn fuzzed_input_gives_json_or_a_refusal() {
    let words = "a~1~ë~,~,~;~\t~\"~\"\"~\n~\n~\r\n~ ~[~]~{~}~:~\\~\"value\":~null~\u{feff}~#~@~pm~jan~2026~-~.~/~utc~G";
    let (words, seed) = (Vec::from_iter(words.split('~')), setting("LSFS_SEED", 1));
    eprintln!("seed {seed}");
    let (mut choices, now) = (Choices::new(seed), jiff::ZonedDateTime::now());
    let rounds = budget("PROGLOG_FUZZ_ROUNDS", 300, 5000);
    let mut seeds = saved_everywhere("id,name\n7,\"Zoë\"\n");
    seeds.extend(
        [ROWS[0], "[1, {}]", "1.5GiB", "1h30m", "2026-01-02 3:04pm utc", "tcp://[::1]:9092"]
            .map(Vec::<u8>::from),
    );
    for _ in 0..rounds {
        let chosen = (0..choices.below(24)).map(|_| choices.below(words.len() as u64) as u8);
        seeds.push(std::iter::once(0).chain(chosen).collect());
    }
    let parse_values = |text: &str| {
        let _times = (crate::time::moment(text, &now), crate::time::milliseconds(text));
        let _others = (text.parse::<ByteSize>(), crate::node::parse_address(text));
    };
    fuzz_with_rounds(&seeds, rounds / 3, |input| {
        let [0, chosen @ ..] = input else {
            parse_values(&String::from_utf8_lossy(input));
            let _line = (crate::text::read_secret_line(input), crate::escape::escaped(input));
            for format in ["csv", "tsv", "json", "jsonl", "json-array", "text -K :"] {
                read_both_ways(format, input);
            }
            return;
        };
        let text =
            String::from_iter(chosen.iter().take(24).map(|&byte| words[usize::from(byte) % words.len()]));
        parse_values(&text);
        let _no_panic = (read("json", &text), read("text -K :", &text));
        for record in
            ["csv", "tsv", "jsonl", "json-array"].iter().flat_map(|format| read(format, &text).records)
        {
            assert!(serde_json::from_str::<&serde_json::value::RawValue>(&record[2..]).is_ok(), "{text:?}");
        }
        let table = format!("a,b\n1,\"{}\"\n", text.replace('"', "\"\""));
        assert_eq!(
            read("csv --key-field a --value-field b --delimiter ,", table).records,
            [format!("1={text}")]
        );
    });
}

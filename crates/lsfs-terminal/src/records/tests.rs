use clap::{Args, FromArgMatches};
use lsfs_proof::{Choices, budget, fuzz_with_rounds, setting};

use super::rejects::RejectsFile;
use super::*;
use crate::size::ByteSize;
use crate::text::{Charset, TextReader};

#[derive(Debug, Default, PartialEq)]
struct Got {
    records: Vec<String>,
    said: String,
}

impl Target for Got {
    fn take(&mut self, record: Record<'_>) -> anyhow::Result<()> {
        let [key, value] =
            [record.key, record.value].map(|bytes| bytes.map_or("-".into(), String::from_utf8_lossy));
        let headers = record
            .headers
            .iter()
            .map(|(name, value)| format!(" {name}:{}", value.as_deref().unwrap_or(b"-").escape_ascii()));
        self.records.push(format!("{key}={value}{}", String::from_iter(headers)));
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
        let mut text =
            TextReader::new(Pieces(input, piece), format != Format::Lines).with_charset(args.encoding);
        let rejects = args.rejects.as_ref().map(|path| RejectsFile::open(path).unwrap());
        let mut out = Out::new(&mut got, &args, ByteSize(1 << 20), rejects.as_ref());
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

/// Flags, an input, its records, and a part of what is said about it. If that is empty, nothing may be said.
type Case<'a> = (&'a str, &'a [u8], &'a [&'a str], &'a str);

fn expect_all(cases: &[Case<'_>]) {
    for &(flags, input, records, said) in cases {
        let got = read(flags, input);
        assert!(
            got.records == records && got.said.contains(said) && got.said.is_empty() == said.is_empty(),
            "{flags}: {}: {got:?}",
            input.escape_ascii()
        );
    }
}

#[test]
fn odd_input_is_read_whole_or_named() {
    expect_all(&[
        ("json", br#"{"key":"a","value":"1","value":"2"}"#, &["a=2"], r#""value" repeats"#),
        ("jsonl --value-field a.b", br#"{"a":{"b":1,"b":2}}"#, &["-=2"], r#""b" repeats"#),
        ("jsonl --value-field a", br#"{"a":1,"b":1,"b":2}"#, &["-=1"], ""),
        ("lines -K ,", b"a;1\n", &["-=a;1"], "in no line"),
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
    ]);
}

#[test]
fn a_named_encoding_is_decoded_and_never_replaced() {
    expect_all(&[
        ("csv", b"a\nZo\xeb\n", &[], "--encoding windows-1252"),
        ("csv --encoding latin-1", b"\xe4\n\x80 \xeb\n", &[r#"-={"ä":"€ ë"}"#], ""),
        // The second byte of this character is a backslash in ASCII.
        ("jsonl --encoding cp932", b"\"\x95\x5c\"", &["-=\"表\""], ""),
        ("text --encoding Shift_JIS", b"a\n\x95\n", &["-=a"], "line 2: it is not valid Shift_JIS"),
        ("text --encoding gbk", b"a\n\xd6", &["-=a"], "line 2: it is not valid GBK"),
        ("text --encoding utf-16be", b"\x88\x68\x88\x68\0\n", &["-=表表"], ""),
        ("text --encoding cp1252", "\u{feff}ë\n".as_bytes(), &["-=ë"], ""),
        ("text --encoding cp1252", b"\xff\xfe\xeb\0", &["-=ë"], ""),
    ]);
    assert!("cp437".parse::<Charset>().unwrap_err().contains("iconv"));
    for (charset, input, is_doubted) in
        [("cp1252", "Zoë\n".as_bytes(), true), ("cp1252", b"Zo\xeb\n", false), ("utf-16", b"Zoe\n", true)]
    {
        let mut text = TextReader::new(input, true).with_charset(Some(charset.parse().unwrap()));
        text.read_to_end(&mut Vec::new()).unwrap();
        assert_eq!(text.warning().is_some(), is_doubted, "{charset}: {}", input.escape_ascii());
    }
}

#[test]
fn irregular_tables_load_or_name_their_flag() {
    expect_all(&[
        ("csv", b"a,a,a_2\n1,2,3\n", &[r#"-={"a":"1","a_3":"2","a_2":"3"}"#], r#"become "a_3""#),
        ("csv", b",column1\nx,y\n", &[r#"-={"column1_2":"x","column1":"y"}"#], ""),
        ("csv --key-field a_2 --value-field a", b"a,a\n1,2\n", &["2=1"], "repeated"),
        ("csv", b"a,b,,\n1,2,,4\n", &[r#"-={"a":"1","b":"2","column3":"","column4":"4"}"#], "column4"),
        ("csv", b"0,0\n1,2\n", &[], "--no-header"),
        ("csv --no-header --key-field column2 --value-field column1", b"0,0\n1,2\n", &["0=0", "2=1"], ""),
        ("csv --columns x,y --header-line 1", b"a\n1,2\n", &[r#"-={"x":"1","y":"2"}"#], ""),
        ("csv --columns x,x", b"1,2\n", &[], "twice"),
        ("csv", b"a,b\n1\n", &[], "--ragged-rows"),
        ("csv --ragged-rows", b"a,b\n1\n", &[r#"-={"a":"1"}"#], ""),
        ("csv --ragged-rows", b"a,b\n1,2,3,\n", &[r#"-={"a":"1","b":"2","column3":"3"}"#], "column3"),
        ("csv --ragged-rows", b"a, b\n1\n", &[r#"-={"a":"1"}"#], ""),
        ("csv --ragged-rows --key-field b", b"a,b\n1\n", &[], "no cell for --key-field"),
        ("csv", b"a,b\n,\n1,2\n", &[r#"-={"a":"1","b":"2"}"#], "line 2: rows whose cells are all empty"),
        ("csv", b"a\r\nx\r\n\r\ny\r\n", &[r#"-={"a":"x"}"#, r#"-={"a":"y"}"#], "all empty"),
        ("csv", b"a\r\n\"x\r\n\"\r\ny\r\n\r\n", &[r#"-={"a":"x\r\n"}"#, r#"-={"a":"y"}"#], ""),
        ("csv", b"a\nx\n \n", &[r#"-={"a":"x"}"#], "line 3: rows whose cells are all empty"),
        ("csv", b"a, b\nx , y\n", &[r#"-={"a":"x","b":"y"}"#], "spaces around cells"),
    ]);
}

#[test]
fn no_quote_joins_rows_or_vanishes_in_silence() {
    let stray = b"a\tb\n\"x\t1\ny\t2\nz\"\t3\n\"last\t4\n";
    let cells = ["-=\"x", "-=y", "-=z\"", "-=\"last"];
    expect_all(&[
        ("tsv --value-field a", stray, &cells, "line 2: an unclosed quote"),
        ("tsv --value-field a --quoting none", stray, &cells, ""),
        ("tsv --value-field a --quoting csv", stray, &["-=x\t1\ny\t2\nz"], "line 5: a quote is never closed"),
        ("tsv --value-field a", b"a\tb\n\"x\ny\"\t1\n", &["-=x\ny"], "--quoting none"),
        ("tsv --value-field b", b"a\tb\n1\t\"x\n\tat y\"\n", &["-=x\n\tat y"], "a quote joins lines"),
        ("tsv --value-field b", b"a\tb\n1\t\"x\ny\t\"\"z\"\n", &["-=x\ny\t\"z"], "a quote joins lines"),
        ("tsv --value-field a", b"a\tb\n\"x\"\t1\n", &["-=x"], "quotes around cells are removed"),
        ("tsv --value-field a", b"a\tb\n\"x\"\"\"\t1\n", &["-=x\""], ""),
        ("tsv --value-field a", b"\"a\"\tb\n\"x\"\t1\n", &["-=x"], ""),
        ("csv --value-field a", b"a,b\n\"x,1\ny\",2\n", &["-=x,1\ny"], "a quote joins lines"),
        ("csv --value-field a --quoting none", b"a,b\n\"x,1\ny\",2\n", &["-=\"x", "-=y\""], ""),
    ]);
}

#[test]
fn json_loses_no_field_in_silence() {
    let reading = r#"{"topic":"hall/temp","value":1}"#;
    expect_all(&[
        ("json", reading.as_bytes(), &[&format!("-={reading}")], "whole documents"),
        ("json", br#"{"offset":0.5,"value":1}"#, &[r#"-={"offset":0.5,"value":1}"#], "whole documents"),
        ("json", br#"{"id":1,"value":1}"#, &[r#"-={"id":1,"value":1}"#], "whole documents"),
        ("json", br#"{"topic":"temp","value":1}"#, &["-=1"], r#"drops "topic""#),
        ("json", br#"{"key":"k","position":3,"value":1}"#, &["k=1"], r#"drops "position""#),
        ("json", br#"{"key":"k","position":"5f-1-2","value":1}"#, &["k=1"], ""),
        ("json", br#"{"topic":"t","partition":0,"offset":0,"value":1,"value_json":1}"#, &["-=1"], ""),
        ("json", br#"{"value":1,"headers":{"b":"1","a":null,"b":2}}"#, &["-=1 b:1 a:- b:2"], ""),
        ("json", br#"{"value":1,"headers":[{"key":"a","value":"1"}]}"#, &["-=1 a:1"], ""),
        ("json", br#"{"value":1,"timestamp":"2026-01-31T11:40:00.0001Z"}"#, &["-=1"], "truncated"),
        ("json", b"[1]\n[2]\n", &["-=1", "-=2"], "several arrays"),
    ]);
}

#[test]
fn the_export_of_kcat_loads() {
    let line = |rest: &[u8]| {
        [br#"{"topic":"t","partition":0,"offset":0,"tstype":"create","ts":7,"broker":1,"#, rest, b"}"]
            .concat()
    };
    expect_all(&[
        ("json", &line(br#""headers":["a","1","a",null],"key":"k","payload":"v""#), &["k=v a:1 a:-"], ""),
        ("json", &line(br#""key":null,"payload":null"#), &["-=-"], ""),
        (
            "json",
            &line(b"\"headers\":[\"a\",\"\xff\\u0000\"],\"key\":\"\xc3\xab\",\"payload\":\"\""),
            &[r"ë= a:\xff\x00"],
            "",
        ),
        ("json", &line(br#""headers":["a"],"key":null,"payload":"v""#), &[], "headers is not"),
        ("json", &line(br#""key":null,"payload":null,"payload_error":"x""#), &[], "payload_error"),
        ("json", &line(br#""key":null,"payload":{},"value_schema_id":1"#), &["-={}"], "drops"),
        ("json", b"{\"key\":\"k\",\"value\":\"\xff\"}", &[], "--encoding"),
    ]);
}

#[test]
fn reading_resumes_after_a_rejected_record_only_where_its_end_is_known() {
    expect_all(&[
        (
            "csv --rejects /dev/null --value-field a",
            b"a,b\n1\n\"x\"y,2\n\xff,3\n4,4\n",
            &["-=4"],
            "line 4: it is not UTF-8",
        ),
        ("csv --rejects /dev/null --value-field a", b"a,b\n\"1,1\n2,2\n", &[], "never closed"),
        ("csv --skip 2 --value-field a", b"a,b\n1\n2,2\n3,3\n", &["-=3"], ""),
        ("text --rejects /dev/null", b"\xff\na\n", &["-=a"], "line 1: it is not UTF-8"),
        (
            "jsonl --rejects /dev/null",
            b"{\"a\":\n{\"b\":1}\n{\"a\" {}}\n2\n{",
            &[r#"-={"b":1}"#, "-=2"],
            "line 5: ",
        ),
        ("jsonl --rejects /dev/null", b"{\"a\":\"x\n  {}\n}\n", &[], "line 1: it is not JSON"),
        (
            "jsonl --rejects /dev/null",
            b"{\"a\":1} ,\"b\":2}\n{} {}",
            &["-={}", "-={}"],
            "',' follows its end",
        ),
        ("jsonl", b"1\n{\"a\":1},\"b\":2}\n", &["-=1"], "line 2: it is not JSON (',' follows"),
        ("jsonl --rejects /dev/null", b"{\"a\":\"\xff\" {}\n2\n", &["-=2"], "line 1: it is not UTF-8"),
        ("json --rejects /dev/null", b"[{\"a\" {}}, 2]", &[], "line 1: it is not JSON"),
        ("json --rejects /dev/null --value-field a", br#"[{}, {"a":1}]"#, &["-=1"], "no field"),
    ]);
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
    seeds.push(b"{\"topic\":\"t\",\"partition\":0,\"offset\":0,\"headers\":[\"a\",null],\"key\":null,\"payload\":\"\xff\"}".to_vec());
    for _ in 0..rounds {
        let chosen = (0..choices.below(24)).map(|_| choices.below(words.len() as u64) as u8);
        seeds.push(std::iter::once(0).chain(chosen).collect());
    }
    let parse_values = |text: &str| {
        let _times = (crate::time::moment(text, &now), crate::time::milliseconds(text));
        let _others = (text.parse::<ByteSize>(), crate::node::parse_address(text), text.parse::<Charset>());
    };
    fuzz_with_rounds(&seeds, rounds / 3, |input| {
        let [0, chosen @ ..] = input else {
            parse_values(&String::from_utf8_lossy(input));
            let _line = (crate::text::read_secret_line(input), crate::escape::escaped(input));
            for format in [
                "csv",
                "tsv",
                "json",
                "jsonl",
                "json-array",
                "text -K :",
                "csv --encoding shift_jis",
                "json --rejects /dev/null",
            ] {
                read_both_ways(format, input);
            }
            return;
        };
        let text =
            String::from_iter(chosen.iter().take(24).map(|&byte| words[usize::from(byte) % words.len()]));
        parse_values(&text);
        let _no_panic = (read("json", &text), read("text -K :", &text));
        let formats = [
            "csv",
            "tsv",
            "jsonl",
            "json-array",
            "jsonl --rejects /dev/null",
            "tsv --ragged-rows --rejects /dev/null",
            "csv --no-header --quoting none",
        ];
        for record in formats.iter().flat_map(|format| read(format, &text).records) {
            assert!(serde_json::from_str::<&serde_json::value::RawValue>(&record[2..]).is_ok(), "{text:?}");
        }
        let table = format!("a,b\n1,\"{}\"\n", text.replace('"', "\"\""));
        assert_eq!(
            read("csv --key-field a --value-field b --delimiter ,", table).records,
            [format!("1={text}")]
        );
    });
}

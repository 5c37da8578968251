//! The flags that say how input is read.

use crate::exit::WrongUsage;

const INPUT: &str = "Input";

/// What an input is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum Format {
    /// Each line is a value, byte for byte
    Lines,
    /// The same for text, also with CRLF, a byte-order mark or UTF-16
    Text,
    /// Each row below the header becomes a JSON object of strings
    Csv,
    /// The same, always with tabs
    Tsv,
    /// Records with key and value, as `consume --json` and `kvs dump` print them. Other JSON is read as jsonl or json-array
    Json,
    /// Each JSON document is a value
    #[value(aliases = ["ndjson", "json-lines", "jsonlines"])]
    Jsonl,
    /// Each element of an array is a value
    JsonArray,
}

/// How input becomes records.
#[derive(Clone, Debug, Default, clap::Args)]
#[non_exhaustive]
pub struct InputArgs {
    /// What the input is
    #[arg(long, value_name = "FORMAT", ignore_case = true, help_heading = INPUT)]
    pub(super) input_format: Option<Format>,
    /// What is before this text in a line is the record's key; `\t` is a tab. Lines without it have none
    #[arg(long, short = 'K', value_name = "TEXT", value_parser = unescape, help_heading = INPUT)]
    pub(super) key_delimiter: Option<String>,
    /// A key with nothing after its delimiter gets no value: that removes the key from a compacted topic or a store
    #[arg(long, short = 'Z', requires = "key_delimiter", help_heading = INPUT)]
    pub(super) tombstones: bool,
    /// The column or JSON field with the key; user.id is a field in a field
    #[arg(long, value_name = "NAME", help_heading = INPUT)]
    pub(super) key_field: Option<String>,
    /// Store only this column or field as the value
    #[arg(long, value_name = "NAME", help_heading = INPUT)]
    pub(super) value_field: Option<String>,
    /// What is between the cells of a table [default: the comma, semicolon, tab or bar that fits]
    #[arg(long, value_name = "CHARACTER", value_parser = delimiter, help_heading = INPUT)]
    pub(super) delimiter: Option<u8>,
    /// The line with the header of a table [default: the first below any title]
    #[arg(long, value_name = "N", help_heading = INPUT)]
    pub(super) header_line: Option<u64>,
    /// Names for the columns of a table without a header
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', conflicts_with = "header_line", help_heading = INPUT)]
    pub(super) columns: Vec<String>,
    /// Leave out the first N records, to go on after a failure
    #[arg(long, value_name = "N", default_value_t, hide_default_value = true, help_heading = INPUT)]
    pub skip: u64,
    #[arg(skip)]
    pub(super) has_no_exports: bool,
}

fn unescape(text: &str) -> Result<String, String> {
    match text {
        "" => Err("an empty text is in every line".to_string()),
        text => Ok(text.replace("\\t", "\t")),
    }
}

fn delimiter(text: &str) -> Result<u8, String> {
    match unescape(text)?.as_bytes() {
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected one ASCII character, or \\t".to_string()),
    }
}

impl InputArgs {
    /// The format, if all flags are for it.
    pub(super) fn format(&self, usual: Format) -> Result<Format, WrongUsage> {
        let format =
            self.input_format.unwrap_or(if self.key_delimiter.is_some() { Format::Lines } else { usual });
        let (is_lines, is_table) =
            (matches!(format, Format::Lines | Format::Text), matches!(format, Format::Csv | Format::Tsv));
        let reason = if is_lines && self.names_fields() {
            "--key-field and --value-field need --input-format csv, tsv, jsonl or json-array"
        } else if !is_lines && self.key_delimiter.is_some() {
            "--key-delimiter is for lines and text; --key-field names a column or field"
        } else if !is_table
            && (self.delimiter.is_some() || self.header_line.is_some() || !self.columns.is_empty())
        {
            "--delimiter, --header-line and --columns need --input-format csv or tsv"
        } else {
            return Ok(format);
        };
        Err(WrongUsage(reason.to_string()))
    }

    /// Whether each value is a row of a table: a JSON object of strings.
    pub fn gives_rows(&self) -> bool {
        matches!(self.input_format, Some(Format::Csv | Format::Tsv)) && self.value_field.is_none()
    }

    /// The same for a reader that takes each JSON document as a value, also if it has a field `key` or `value`.
    pub fn without_exports(&self) -> InputArgs {
        InputArgs { has_no_exports: true, ..self.clone() }
    }

    pub(super) fn guesses_header(&self) -> bool {
        !self.names_fields() && self.header_line.is_none() && self.columns.is_empty()
    }

    pub(super) fn names_fields(&self) -> bool {
        self.key_field.is_some() || self.value_field.is_some()
    }
}

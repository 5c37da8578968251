//! The flags that say how input is read.

use std::path::PathBuf;

use crate::exit::WrongUsage;
use crate::text::Charset;

const INPUT: &str = "Input";

/// What an input is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum Format {
    /// Each line is a value, byte for byte
    Lines,
    /// Each line is a value, converted to UTF-8, without CRLF or a byte-order mark
    Text,
    /// Each row below the header becomes a JSON object of strings
    Csv,
    /// Like csv, with tabs as the delimiter
    Tsv,
    /// Records with key and value, as `consume --json`, `kvs dump`, `kcat -J` and rpk print them. Other JSON is read as jsonl or json-array
    Json,
    /// Each JSON document is a value
    #[value(aliases = ["ndjson", "json-lines", "jsonlines"])]
    Jsonl,
    /// Each element of an array is a value
    JsonArray,
}

/// What a double quote at the start of a cell means.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Quoting {
    /// Quotes enclose a cell, as in RFC 4180
    Csv,
    /// Quotes are ordinary characters
    None,
}

/// How input becomes records.
#[derive(Clone, Debug, Default, clap::Args)]
#[non_exhaustive]
pub struct InputArgs {
    /// The input format
    #[arg(long, value_name = "FORMAT", ignore_case = true, help_heading = INPUT)]
    pub(super) input_format: Option<Format>,
    /// The character encoding of the input, such as windows-1252 or shift_jis [default: UTF-8, or UTF-16 if detected]
    #[arg(long, value_name = "NAME", help_heading = INPUT)]
    pub(super) encoding: Option<Charset>,
    /// Split each line into key and value at this text; `\t` is a tab. Lines without the delimiter have no key
    #[arg(long, short = 'K', value_name = "TEXT", value_parser = unescape, help_heading = INPUT)]
    pub(super) key_delimiter: Option<String>,
    /// Treat an empty value as a tombstone, which deletes the key from a compacted topic or a key-value store
    #[arg(long, short = 'Z', requires = "key_delimiter", help_heading = INPUT)]
    pub(super) tombstones: bool,
    /// The column or JSON field with the key; user.id names a nested field
    #[arg(long, value_name = "NAME", help_heading = INPUT)]
    pub(super) key_field: Option<String>,
    /// Store only this column or field as the value
    #[arg(long, value_name = "NAME", help_heading = INPUT)]
    pub(super) value_field: Option<String>,
    /// The cell delimiter of a table [default: detect comma, semicolon, tab or bar]
    #[arg(long, value_name = "CHARACTER", value_parser = delimiter, help_heading = INPUT)]
    pub(super) delimiter: Option<u8>,
    /// The line with the header of a table [default: the first below any title]
    #[arg(long, value_name = "N", help_heading = INPUT)]
    pub(super) header_line: Option<u64>,
    /// Column names for a table without a header; with --header-line, they replace the header
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', help_heading = INPUT)]
    pub(super) columns: Vec<String>,
    /// The table has no header: name the columns column1, column2 and so on
    #[arg(long, conflicts_with = "header_line", help_heading = INPUT)]
    pub(super) no_header: bool,
    /// Accept rows of any length: missing cells are omitted, and extra cells are named by their column number
    #[arg(long, help_heading = INPUT)]
    pub(super) ragged_rows: bool,
    /// How cells are quoted [default: csv, but between tabs a stray quote is an ordinary character]
    #[arg(long, value_name = "STYLE", ignore_case = true, help_heading = INPUT)]
    pub(super) quoting: Option<Quoting>,
    /// Skip the first N records, to resume after a failure
    #[arg(long, value_name = "N", default_value_t, hide_default_value = true, help_heading = INPUT)]
    pub skip: u64,
    /// Write invalid records to this new file as JSON lines, and load the others
    #[arg(long, value_name = "FILE", help_heading = INPUT)]
    pub(super) rejects: Option<PathBuf>,
    /// Check the whole input and print the first records, but store nothing
    #[arg(long, help_heading = INPUT)]
    pub dry_run: bool,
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
        let implied = match if self.key_delimiter.is_some() { Format::Lines } else { usual } {
            Format::Lines if self.encoding.is_some() => Format::Text,
            other => other,
        };
        let format = self.input_format.unwrap_or(implied);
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
        } else if !is_table && (self.no_header || self.ragged_rows || self.quoting.is_some()) {
            "--no-header, --ragged-rows and --quoting need --input-format csv or tsv"
        } else if format == Format::Lines && self.encoding.is_some() {
            "--input-format lines stores bytes unchanged; --encoding needs text or another format"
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

    /// Whether reading continues after an invalid record.
    pub fn tolerates_errors(&self) -> bool {
        self.dry_run || self.rejects.is_some()
    }

    /// Whether the keys come from a column or field that the user has chosen.
    pub fn has_key_field(&self) -> bool {
        self.key_field.is_some()
    }

    pub(super) fn guesses_header(&self) -> bool {
        !self.names_fields() && !self.locates_header()
    }

    /// Whether a flag says where the header is, or that there is none.
    pub(super) fn locates_header(&self) -> bool {
        self.header_line.is_some() || !self.columns.is_empty() || self.no_header
    }

    pub(super) fn names_fields(&self) -> bool {
        self.key_field.is_some() || self.value_field.is_some()
    }
}

//! Finds the delimiter and the header of a table in its first rows.

use super::InputArgs;
use super::rows::{Rows, line_ends};

pub(super) const SAMPLE_LINES: usize = 50;

/// A row that is not empty.
struct Shape {
    start: usize,
    width: usize,
    filled: usize,
    follows_gap: bool,
    is_well_quoted: bool,
    /// A cell is the name of a column that the user has asked for.
    is_named: bool,
}

pub(super) fn is_same_name(one: &str, other: &str) -> bool {
    one.trim().to_lowercase() == other.trim().to_lowercase()
}

fn shapes(sample: &[u8], delimiter: u8, args: &InputArgs) -> Vec<Shape> {
    let name = args.key_field.as_ref().or(args.value_field.as_ref());
    let (mut rows, mut shapes) = (Rows::new(delimiter, args.quoting), Vec::new());
    let (mut start, mut follows_gap) = (line_ends(sample), false);
    while let Ok(Some(row)) = rows.next(&sample[start..], false) {
        let filled = row.cells().filter(|cell| !cell.trim_ascii().is_empty()).count();
        let is_named = name
            .is_some_and(|name| row.cells().any(|cell| is_same_name(&String::from_utf8_lossy(cell), name)));
        if filled > 0 {
            shapes.push(Shape {
                start,
                width: row.width(),
                filled,
                follows_gap,
                is_well_quoted: row.is_well_quoted,
                is_named,
            });
        }
        let end = start + row.length - 1;
        start = end + line_ends(&sample[end..]);
        follows_gap = filled == 0 || !matches!(&sample[end..start], [_] | b"\r\n");
    }
    shapes
}

/// How many rows have the most frequent width, and that. A delimiter in a few cells of a single column does not count.
fn usual_width(shapes: &[Shape]) -> (usize, usize) {
    let count = |width| shapes.iter().filter(|row| row.width == width && row.is_well_quoted).count();
    let is_table = |&(count, width): &(usize, usize)| {
        width > 1
            && (shapes[0].width > 1
                || count > 1
                    && (2 * count >= shapes.len()
                        || shapes[shapes.len() - count..].iter().all(|row| row.width == width)))
    };
    shapes.iter().map(|row| (count(row.width), row.width)).filter(is_table).max().unwrap_or((0, 1))
}

/// The delimiter, where the header begins, and another delimiter that fits as many rows. Of equally good ones, the last wins.
pub(super) fn find(sample: &[u8], delimiters: &[u8], args: &InputArgs) -> (u8, usize, Option<u8>) {
    let mut tried =
        Vec::from_iter(delimiters.iter().map(|delimiter| (*delimiter, shapes(sample, *delimiter, args))));
    let fit = |shapes: &[Shape]| {
        (shapes.iter().filter(|row| row.is_named).map(|row| row.width).max(), usual_width(shapes).0)
    };
    // One column is read with commas.
    tried.sort_by_key(|(delimiter, shapes)| {
        (fit(shapes), usual_width(shapes).1, *delimiter == b',' && fit(shapes).1 == 0)
    });
    let (delimiter, shapes) = tried.pop().expect("there is a delimiter");
    let rival = tried
        .pop()
        .filter(|(_, other)| fit(other) == fit(&shapes) && fit(other).1 > 0)
        .map(|(rival, _)| rival);
    let (_, width) = usual_width(&shapes);
    let is_title = |at: usize| {
        let (row, first_byte) = (&shapes[at], sample[shapes[at].start]);
        // A data frame has no name above its index.
        let is_alone = row.filled == 1 && width > 1 && (row.width, first_byte) != (2, delimiter);
        let mut wider = shapes[at + 1..].iter().filter(|later| later.filled > row.filled);
        is_alone
            || first_byte == b'#' && (row.width != width || sample[row.start..].starts_with(b"#TYPE "))
            || first_byte != delimiter
                && row.filled < width
                && wider.next().is_some_and(|later| later.follows_gap)
    };
    let named = || shapes.iter().filter(|row| row.is_named);
    let header = named()
        .find(|row| row.filled > 1)
        .or(named().next())
        .or_else(|| Some(&shapes[(0..shapes.len()).find(|at| !is_title(*at))?]));
    let is_told = args.locates_header();
    (
        delimiter,
        header.filter(|header| !is_told && header.start > shapes[0].start).map_or(0, |header| header.start),
        rival,
    )
}

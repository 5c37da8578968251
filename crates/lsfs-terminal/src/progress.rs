//! A progress bar on standard error, if that is a terminal.

use indicatif::{ProgressBar, ProgressStyle};

const TEMPLATE: &str = "{msg} {wide_bar} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left";
/// For a terminal with fewer columns than the words of the other one take.
const SHORT_TEMPLATE: &str = "{wide_bar} {bytes_per_sec}, {eta} left";

/// The width of the terminal on standard error; 0 if it is none.
pub(crate) fn columns() -> usize {
    rustix::termios::tcgetwinsize(std::io::stderr()).map_or(0, |size| size.ws_col.into())
}

/// A bar over `total_bytes`; on anything but a terminal it draws nothing.
pub fn bar(what: &'static str, total_bytes: u64) -> ProgressBar {
    let template = if (1..80).contains(&columns()) { SHORT_TEMPLATE } else { TEMPLATE };
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(total_bytes).with_style(style.progress_chars("━╸ ")).with_message(what)
}

/// The same over a number of things.
pub fn counter(what: &'static str, total: usize) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg} {wide_bar} {pos} of {len}, {eta} left");
    bar(what, total as u64)
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("━╸ "))
}

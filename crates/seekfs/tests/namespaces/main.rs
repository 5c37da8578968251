//! Publishing to a namespace and reading from it, through the public interface.

mod publish;
mod read;
mod root_fallback;
mod support;

//! The memory defaults of a node, which must fit into its container together.

const BYTES_MIN: u64 = 16 << 20;

/// The default for one cache or budget: the usual size, or an eighth of the memory that the process may use.
pub fn default_bytes(usual_bytes: u64, limit_bytes: u64) -> u64 {
    if crate::variables::is_on("PROGLOG_FIXED_MEMORY_DEFAULTS") {
        return usual_bytes;
    }
    usual_bytes.min((limit_bytes / 8).max(BYTES_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_shrink_with_the_limit_and_never_grow() {
        let mib = [64, 512, 1024, 65_536].map(|limit: u64| default_bytes(128 << 20, limit << 20) >> 20);
        assert_eq!(mib, [16, 64, 128, 128]);
    }
}

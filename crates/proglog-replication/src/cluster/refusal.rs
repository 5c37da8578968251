//! The response to a hello that a node refuses: a code for programs, and a reason for people.

use bytes::Bytes;
use proglog_wire::checksum::crc32c;

use super::frame::Frame;

/// Frame kinds. Nodes below level 10 send only the first two, and treat the others as the first.
const UNCODED: u8 = 1;
const OTHER_CLUSTER: u8 = 3;
const OTHER_MEMBER: u8 = 4;
const AWAITS_BOOTSTRAP: u8 = 5;
const UNSPECIFIED: u8 = 6;

/// Nodes below level 10 send and match these texts, so they must not change.
const OTHER_MEMBER_TEXT: &str = ", and this is node ";
const AWAITS_BOOTSTRAP_TEXT: &str =
    "this node has no data, and is in no cluster yet; the first of its addresses is ";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalCode {
    /// The node belongs to another cluster.
    OtherCluster,
    /// The node belongs to the caller's cluster, but is not the one that was called.
    OtherMember,
    /// The node is new, and waits for the node at the address with this CRC-32C to create the cluster.
    AwaitsBootstrap(u32),
    /// Callers only log the reason.
    Unspecified,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HelloRefusal {
    pub code: RefusalCode,
    pub(super) reason: String,
}

impl HelloRefusal {
    pub fn unspecified(reason: String) -> HelloRefusal {
        HelloRefusal { code: RefusalCode::Unspecified, reason }
    }

    pub fn awaits_bootstrap(address: &str) -> HelloRefusal {
        let code = RefusalCode::AwaitsBootstrap(crc32c(address.as_bytes()));
        HelloRefusal { code, reason: format!("{AWAITS_BOOTSTRAP_TEXT}{address}") }
    }

    pub(super) fn other_member(caller: u64, called: u64, node: u64) -> HelloRefusal {
        let reason = format!("node {caller} wants node {called}{OTHER_MEMBER_TEXT}{node}");
        HelloRefusal { code: RefusalCode::OtherMember, reason }
    }

    pub(super) fn to_frame(&self) -> Frame {
        let (kind, group) = match self.code {
            RefusalCode::OtherCluster => (OTHER_CLUSTER, 0),
            RefusalCode::OtherMember => (OTHER_MEMBER, 0),
            RefusalCode::AwaitsBootstrap(checksum) => (AWAITS_BOOTSTRAP, u64::from(checksum)),
            RefusalCode::Unspecified => (UNSPECIFIED, 0),
        };
        Frame { kind, number: 0, group, body: Bytes::from(self.reason.clone()).into() }
    }

    pub(super) fn from_frame(frame: Frame) -> HelloRefusal {
        let (kind, group) = (frame.kind, frame.group);
        let reason = String::from_utf8_lossy(&frame.into_body()).into_owned();
        let code = match kind {
            UNCODED => code_of_older_node(&reason),
            OTHER_CLUSTER => RefusalCode::OtherCluster,
            OTHER_MEMBER => RefusalCode::OtherMember,
            AWAITS_BOOTSTRAP => RefusalCode::AwaitsBootstrap(group as u32),
            _ => RefusalCode::Unspecified,
        };
        HelloRefusal { code, reason }
    }
}

fn code_of_older_node(reason: &str) -> RefusalCode {
    match reason.strip_prefix(AWAITS_BOOTSTRAP_TEXT) {
        Some(address) => HelloRefusal::awaits_bootstrap(address).code,
        None if reason.contains(OTHER_MEMBER_TEXT) => RefusalCode::OtherMember,
        None => RefusalCode::Unspecified,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_refusals_of_older_nodes_are_recognised_by_their_text() {
        let code = |kind: u8, group: u64, text: &'static str| {
            HelloRefusal::from_frame(Frame { kind, number: 0, group, body: Bytes::from(text).into() }).code
        };
        let awaits =
            "this node has no data, and is in no cluster yet; the first of its addresses is 123456789";
        for (refusal, kind, group, text) in [
            (HelloRefusal::other_member(1, 3, 2), 4, 0, "node 1 wants node 3, and this is node 2"),
            (HelloRefusal::awaits_bootstrap("123456789"), 5, 0xE306_9283, awaits),
            (HelloRefusal::unspecified("no".to_string()), 6, 0, "no"),
        ] {
            let frame = refusal.to_frame();
            assert_eq!((frame.kind, frame.group), (kind, group));
            assert_eq!(frame.into_body(), text);
            assert_eq!(code(kind, group, "other words"), refusal.code);
            assert_eq!(code(1, 0, text), refusal.code, "from an older node");
            assert_eq!(code(6, 0, text), RefusalCode::Unspecified);
            assert_eq!(code(15, 0, text), RefusalCode::Unspecified, "from a newer node");
        }
        assert_eq!(code(3, 0, ""), RefusalCode::OtherCluster);
    }
}

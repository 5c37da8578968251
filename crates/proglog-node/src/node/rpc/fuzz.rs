//! Fuzz target for requests between nodes and their responses. The first byte selects the decoder.

use bytes::Bytes;

use super::tests::golden_rpcs;

#[test]
fn requests_between_nodes() {
    let (mut seeds, mut decoders) = (Vec::<Vec<u8>>::new(), Vec::new());
    for rpc in golden_rpcs() {
        for (bodies, recode) in rpc.bodies {
            for body in bodies.into_iter().filter(|body| !body.is_empty()) {
                seeds.push([vec![decoders.len() as u8], body].concat());
            }
            decoders.push((rpc.name, recode));
        }
    }
    let rounds = 20 * lsfs_proof::budget("PROGLOG_FUZZ_ROUNDS", 1000, 20_000);
    lsfs_proof::fuzz_with_rounds(&seeds, rounds, |input| {
        let [index, body @ ..] = input else { return };
        let (name, recode) = decoders[usize::from(*index) % decoders.len()];
        if let Ok(encoded) = recode(Bytes::copy_from_slice(body)) {
            recode(encoded).expect(name);
        }
    });
}

//! Every message in every version, against the codec of another project, and bytes that are none.

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable, Message};
use kafka_protocol::{ResponseError, messages as theirs};
use proglog_wire::codec::{DECODED_BYTES_MAX, Field};

use super::*;

/// Bytes whose meaning is a message with a value in each field.
///
/// The reader cannot be asked which fields there are, so the message is found: bytes of a random number generator are read,
/// and what is read is written. Lists and texts are short, since their lengths are.
fn samples<T: Field>(version: i16, is_flexible: bool) -> Vec<Vec<u8>> {
    let mut state = 0x9E37_79B9_7F4A_7C15u64 ^ u64::from(version as u16);
    let written = |message: T| {
        let mut writer = Writer::new(version, is_flexible);
        writer.put(&message);
        bytes_of(writer.into_frame())[4..].to_vec()
    };
    let mut found = Vec::new();
    for _ in 0..4000 {
        let bytes: Vec<u8> = (0..400)
            .map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                // Mostly small numbers, so that lengths are likely.
                if state >> 62 == 0 { (state >> 40) as u8 & 0x7F } else { (state >> 50) as u8 & 3 }
            })
            .collect();
        let mut reader = Reader::new(Bytes::from(bytes), version, is_flexible);
        if let Ok(read) = T::read(&mut reader) {
            found.push(written(read));
        }
    }
    let all_of = |byte: u8| T::read(&mut Reader::new(Bytes::from(vec![byte; 400]), version, is_flexible));
    // Flexible lists of length 0 are null, which some fields cannot be.
    found.push(written(all_of(0).or_else(|_| all_of(1)).expect("a plain message")));
    found
}

fn bytes_of(mut frame: Parts) -> Vec<u8> {
    frame.copy_to_bytes(frame.remaining()).to_vec()
}

/// Reads the samples with the other codec, and compares what it writes.
fn compare<Ours: Field, Theirs: Decodable + Encodable>(name: &str, version: i16, is_flexible: bool) -> usize {
    let samples = samples::<Ours>(version, is_flexible);
    for sample in &samples {
        let mut rest = Bytes::from(sample.clone());
        let read =
            Theirs::decode(&mut rest, version).unwrap_or_else(|error| panic!("{name} {version}: {error}"));
        assert!(rest.is_empty(), "{name} {version}: {} bytes are left", rest.len());
        let mut written = BytesMut::new();
        read.encode(&mut written, version).unwrap_or_else(|error| panic!("{name} {version}: {error}"));
        assert_eq!(written[..], sample[..], "{name} {version}");
    }
    samples.len()
}

macro_rules! compare_all {
    ($($module:ident::$request:ident, $response:ident;)*) => {
        const COMPARED: &[i16] = &[$($module::$request::API.key),*];
        pub(super) const FUZZED: &[fuzz::FuzzedApi] = &[$(fuzz::FuzzedApi::of::<$module::$request>()),*];

        #[test]
        #[ignore = "slow"]
        fn every_version_is_what_others_read_and_write() {
            let mut samples = 0;
            $(
                let api = $module::$request::API;
                // The other codec does not know the versions that are only named.
                let oldest = if api.key == 0 { 3 } else { *api.versions.start() };
                // Nor a few of the newest. The comparison with Kafka has those.
                for version in oldest..=theirs::$request::VERSIONS.max.min(*api.versions.end()) {
                    let is_flexible = api.is_flexible(version);
                    samples += compare::<$module::$request, theirs::$request>(api.name, version, is_flexible);
                    type Response = <$module::$request as Request>::Response;
                    samples += compare::<Response, theirs::$response>(stringify!($response), version, is_flexible);
                }
            )*
            assert!(samples > 20_000, "only {samples} messages were compared");
        }
    };
}

compare_all! {
    access::SaslHandshakeRequest, SaslHandshakeResponse;
    access::SaslAuthenticateRequest, SaslAuthenticateResponse;
    access::DescribeAclsRequest, DescribeAclsResponse;
    access::CreateAclsRequest, CreateAclsResponse;
    access::DeleteAclsRequest, DeleteAclsResponse;
    records::ProduceRequest, ProduceResponse;
    records::FetchRequest, FetchResponse;
    records::ListOffsetsRequest, ListOffsetsResponse;
    records::InitProducerIdRequest, InitProducerIdResponse;
    records::OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse;
    cluster::MetadataRequest, MetadataResponse;
    cluster::FindCoordinatorRequest, FindCoordinatorResponse;
    cluster::ApiVersionsRequest, ApiVersionsResponse;
    cluster::DescribeLogDirsRequest, DescribeLogDirsResponse;
    cluster::DescribeClusterRequest, DescribeClusterResponse;
    groups::OffsetCommitRequest, OffsetCommitResponse;
    groups::OffsetFetchRequest, OffsetFetchResponse;
    groups::JoinGroupRequest, JoinGroupResponse;
    groups::HeartbeatRequest, HeartbeatResponse;
    groups::LeaveGroupRequest, LeaveGroupResponse;
    groups::SyncGroupRequest, SyncGroupResponse;
    groups::DescribeGroupsRequest, DescribeGroupsResponse;
    groups::ListGroupsRequest, ListGroupsResponse;
    groups::DeleteGroupsRequest, DeleteGroupsResponse;
    groups::OffsetDeleteRequest, OffsetDeleteResponse;
    topics::CreateTopicsRequest, CreateTopicsResponse;
    topics::DeleteTopicsRequest, DeleteTopicsResponse;
    topics::DeleteRecordsRequest, DeleteRecordsResponse;
    topics::DescribeConfigsRequest, DescribeConfigsResponse;
    topics::AlterConfigsRequest, AlterConfigsResponse;
    topics::CreatePartitionsRequest, CreatePartitionsResponse;
    topics::IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse;
    transactions::AddPartitionsToTxnRequest, AddPartitionsToTxnResponse;
    transactions::AddOffsetsToTxnRequest, AddOffsetsToTxnResponse;
    transactions::EndTxnRequest, EndTxnResponse;
    transactions::TxnOffsetCommitRequest, TxnOffsetCommitResponse;
    transactions::DescribeProducersRequest, DescribeProducersResponse;
    transactions::DescribeTransactionsRequest, DescribeTransactionsResponse;
    transactions::ListTransactionsRequest, ListTransactionsResponse;
    consumers::ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse;
    consumers::ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse;
    transactions::WriteTxnMarkersRequest, WriteTxnMarkersResponse;
    access::DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse;
    access::AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse;
    topics::ListConfigResourcesRequest, ListConfigResourcesResponse;
    placement::ElectLeadersRequest, ElectLeadersResponse;
    placement::AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse;
    placement::ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse;
    placement::DescribeQuorumRequest, DescribeQuorumResponse;
    placement::DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse;
    absent::AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse;
    absent::CreateDelegationTokenRequest, CreateDelegationTokenResponse;
    absent::RenewDelegationTokenRequest, RenewDelegationTokenResponse;
    absent::ExpireDelegationTokenRequest, ExpireDelegationTokenResponse;
    absent::DescribeDelegationTokenRequest, DescribeDelegationTokenResponse;
    quotas::DescribeClientQuotasRequest, DescribeClientQuotasResponse;
    quotas::AlterClientQuotasRequest, AlterClientQuotasResponse;
    absent::UpdateFeaturesRequest, UpdateFeaturesResponse;
    share::ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse;
    share::ShareGroupDescribeRequest, ShareGroupDescribeResponse;
    share::ShareFetchRequest, ShareFetchResponse;
    share::ShareAcknowledgeRequest, ShareAcknowledgeResponse;
    share::DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse;
    share::AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse;
    share::DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse;
}

#[test]
fn every_api_is_compared_and_listed_once() {
    let mut keys = [
        absent::KEYS,
        placement::KEYS,
        access::KEYS,
        cluster::KEYS,
        groups::KEYS,
        quotas::KEYS,
        records::KEYS,
        topics::KEYS,
        transactions::KEYS,
        consumers::KEYS,
        share::KEYS,
    ]
    .concat();
    keys.sort_unstable();
    keys.dedup();
    let mut compared = COMPARED.to_vec();
    compared.sort_unstable();
    assert_eq!(compared, keys);
}

#[test]
fn a_header_is_read_with_its_tags() {
    let request = cluster::MetadataRequest::default();
    for version in [1, 9] {
        let frame = Bytes::from(bytes_of(encode_request(&request, version, 7, "me"))).slice(4..);
        let (header, body) = RequestHeader::decode(frame, |_| Some(&cluster::MetadataRequest::API)).unwrap();
        let client_id = Some("me".to_string());
        assert_eq!(header, RequestHeader { api_key: 3, api_version: version, correlation_id: 7, client_id });
        assert_eq!(cluster::MetadataRequest::decode(body, version), Ok(request.clone()));
    }
}

#[test]
fn lies_cost_no_memory() {
    // Two billion topics, or as many as there are bytes.
    let mut lie = i32::MAX.to_be_bytes().to_vec();
    assert_eq!(cluster::MetadataRequest::decode(Bytes::from(lie.clone()), 0), Err(Fault::Short));
    lie = (64i32 << 20).to_be_bytes().to_vec();
    lie.resize(65 << 20, 0);
    assert_eq!(cluster::MetadataRequest::decode(Bytes::from(lie), 0), Err(Fault::TooLong));
    const { assert!(DECODED_BYTES_MAX < 64 << 20) };
    // A list that says it has -2 elements, and a short number that does not end.
    let negative = Bytes::from_static(&[0xFF, 0xFF, 0xFF, 0xFE]);
    assert_eq!(cluster::MetadataRequest::decode(negative, 0), Err(Fault::Length(-2)));
    let endless = Bytes::from_static(&[0xFF; 20]);
    assert!(matches!(cluster::MetadataRequest::decode(endless, 9), Err(Fault::Length(_))));
}

#[test]
fn errors_have_kafkas_numbers() {
    let plain = |name: &str| name.replace('_', "").to_lowercase();
    let mut known = 0;
    for code in (-1..200).filter(|code| *code != 0) {
        let ours = ErrorCode(code).name();
        if let Some(theirs) = ResponseError::try_from_code(code).filter(|_| !ours.contains(' ')) {
            let theirs = format!("{theirs:?}");
            assert_eq!(plain(ours), plain(theirs.split('(').next().unwrap()), "{code}");
            known += 1;
        }
    }
    assert!(known > 30, "{known}");
}

//! Fetches that follow each other on a connection, with a session and without.

use tokio::net::TcpStream;

use super::wire::{connect, hear, send};
use super::*;

fn fetching((id, epoch): (i32, i32), wanted: &[(&str, i64)]) -> FetchRequest {
    let topics = wanted.iter().map(|(topic, offset)| {
        let partitions =
            one!(fetch_request::FetchPartition, fetch_offset: *offset, partition_max_bytes: 1 << 20);
        with!(fetch_request::FetchTopic, topic: name(topic), partitions: partitions)
    });
    with!(FetchRequest, session_id: id, session_epoch: epoch, min_bytes: 1, topics: topics.collect())
}

/// The session, and each topic with its error or its end. A `+` stands for records.
async fn answer(stream: &mut TcpStream) -> (i32, String) {
    let answer = hear::<FetchRequest>(stream, 12).await.unwrap();
    let topics = answer.responses.iter().map(|topic| match &topic.partitions[0] {
        data if data.error_code != 0 => format!("{}:{}", *topic.topic, said(data.error_code)),
        data if data.records.as_ref().unwrap().is_empty() => {
            format!("{}:{}", *topic.topic, data.high_watermark)
        }
        data => format!("{}:{}+", *topic.topic, data.high_watermark),
    });
    let error = (answer.error_code != 0).then(|| said(answer.error_code));
    (answer.session_id, topics.chain(error).collect::<Vec<_>>().join(" "))
}

async fn fetch(stream: &mut TcpStream, request: FetchRequest) -> (i32, String) {
    send(stream, 12, &request).await.unwrap();
    answer(stream).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_hears_only_of_changes() {
    let (_dir, running, at) = start().await;
    let (stream, write) = (&mut connect(&running).await, async |topic| {
        produce(&at, topic, batch_at(&[running.node.now_ms()])).await
    });
    create(&at, "a", "").await;
    create(&at, "b", "").await;
    let (id, all) = fetch(stream, fetching((0, 0), &[("a", 0), ("b", 0)])).await;
    assert_eq!((id != 0, &*all), (true, "a:0 b:0"));
    assert_eq!(fetch(stream, fetching((id, 1), &[])).await, (id, String::new()));

    send(stream, 12, &fetching((id, 2), &[]).with_max_wait_ms(200_000)).await.unwrap();
    write("b").await;
    assert_eq!(answer(stream).await.1, "b:1+");
    assert_eq!(fetch(stream, fetching((id, 3), &[])).await.1, "b:1+", "the client has not moved on");
    assert_eq!(fetch(stream, fetching((id, 4), &[("b", 1)])).await.1, "");
    assert_eq!(fetch(stream, fetching((id, 5), &[("b", 9)])).await.1, "b:OffsetOutOfRange");
    assert_eq!(fetch(stream, fetching((id, 5), &[])).await.1, "InvalidFetchSessionEpoch");
    assert_eq!(fetch(&mut connect(&running).await, fetching((id, 6), &[])).await.1, "FetchSessionIdNotFound");

    let forgotten = one!(fetch_request::ForgottenTopic, topic: name("b"), partitions: vec![0]);
    write("a").await;
    assert_eq!(fetch(stream, fetching((id, 6), &[]).with_forgotten_topics_data(forgotten)).await.1, "a:1+");
    // With room for one batch, they take turns.
    assert_eq!(fetch(stream, fetching((id, 7), &[("b", 0)]).with_max_bytes(1)).await.1, "a:1+ b:1");
    assert_eq!(fetch(stream, fetching((id, 8), &[]).with_max_bytes(1)).await.1, "b:1+");
    assert_eq!(fetch(stream, fetching((id, -1), &[])).await, (0, String::new()));
    assert_eq!(fetch(stream, fetching((id, 9), &[])).await.1, "FetchSessionIdNotFound");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_ends_with_the_next_one_and_never_reads_a_replaced_topic() {
    let (_dir, running, at) = start().await;
    let stream = &mut connect(&running).await;
    create(&at, "a", "").await;
    let (first, _) = fetch(stream, fetching((0, 0), &[("a", 0)])).await;
    let mut by_id = fetching((0, 0), &[("", 0)]);
    by_id.topics[0].topic_id = describe(&at, "a").await.topic_id;
    let second = super::wire::ask(stream, 13, &by_id).await.unwrap().session_id;
    assert_eq!(fetch(stream, fetching((first, 1), &[])).await.1, "FetchSessionIdNotFound");

    running.node.delete_topic("a").await.unwrap();
    create(&at, "a", "").await;
    produce(&at, "a", batch_at(&[1])).await;
    let replaced = super::wire::ask(stream, 13, &fetching((second, 1), &[])).await.unwrap();
    assert_eq!(said(replaced.responses[0].partitions[0].error_code), "UnknownTopicId");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_without_a_session_hears_of_all_that_it_names_as_it_is_now() {
    let (_dir, running, at) = start().await;
    let stream = &mut connect(&running).await;
    create(&at, "a", "").await;
    create(&at, "b", "").await;
    for end in 0..20 {
        let both = || fetching((0, -1), &[("b", 0), ("a", end)]);
        assert_eq!(fetch(stream, both()).await, (0, format!("b:0 a:{end}")));
        produce(&at, "a", batch_at(&[running.node.now_ms()])).await;
        assert_eq!(fetch(stream, both()).await.1, format!("b:0 a:{}+", end + 1));
    }
    assert_eq!(fetch(stream, fetching((0, -1), &[("b", 0)])).await.1, "b:0");
    call(&at, 4, with!(DeleteTopicsRequest, topic_names: vec![name("b")], timeout_ms: 60_000)).await;
    assert_eq!(fetch(stream, fetching((0, -1), &[("b", 0)])).await.1, "b:UnknownTopicOrPartition");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_full_answers_each_of_many_partitions_has_one_turn_in_a_round() {
    let (_dir, running, at) = start().await;
    let (stream, topics) =
        (&mut connect(&running).await, Vec::from_iter((10..50).map(|number| format!("t{number}"))));
    for topic in &topics {
        create(&at, topic, "").await;
        produce(&at, topic, batch_at(&[running.node.now_ms()])).await;
    }
    let all = Vec::from_iter(topics.iter().map(|topic| (&**topic, 0)));
    let (id, _) = fetch(stream, fetching((0, 0), &all).with_max_bytes(1)).await;
    for epoch in 1..=120 {
        // In the last round the client moves on, and the first partitions end.
        let last = [(&*topics[(epoch - 1) % 40], i64::from(epoch > 80))];
        let expected = if epoch < 120 { format!("{}:1+", topics[epoch % 40]) } else { String::new() };
        assert_eq!(fetch(stream, fetching((id, epoch as i32), &last).with_max_bytes(1)).await.1, expected);
    }
}

/// A fetch of a consumer that is behind has the next one read in advance.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_that_is_behind_gets_what_it_asks_for_and_not_what_was_expected() {
    let (_dir, running, at) = start().await;
    let batch = batch_at(&[running.node.now_ms()]);
    let fill = async |batches| {
        create(&at, "t", "").await;
        for _ in 0..batches {
            produce(&at, "t", batch.clone()).await;
        }
    };
    let offsets = async |stream: &mut TcpStream, offset, batches: usize| {
        let request = fetching((0, -1), &[("t", offset)]).with_max_bytes((batches * batch.len()) as i32);
        send(stream, 12, &request).await.unwrap();
        let data = hear::<FetchRequest>(stream, 12).await.unwrap().responses.remove(0).partitions.remove(0);
        let records = data.records.unwrap_or_default();
        let offsets =
            records.chunks(batch.len()).map(|batch| i64::from_be_bytes(*batch.first_chunk().unwrap()));
        format!("{} {:?}", said(data.error_code), Vec::from_iter(offsets))
    };
    let behind = async |offset: i64| {
        let mut stream = connect(&running).await;
        assert_eq!(offsets(&mut stream, offset, 2).await, format!("ok {:?}", [offset, offset + 1]));
        stream
    };
    fill(10).await;
    let stream = &mut behind(0).await;
    assert_eq!(offsets(stream, 2, 2).await, "ok [2, 3]");
    assert_eq!(offsets(stream, 4, 1).await, "ok [4]", "it has less room");
    assert_eq!(offsets(&mut behind(0).await, 7, 2).await, "ok [7, 8]", "it seeks");
    let consumed = format!("\nproglog_consumed_bytes_total {}\n", 9 * batch.len());
    let metrics = running.http("GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await;
    assert!(metrics.contains(&consumed), "{metrics}");

    let stream = &mut behind(7).await;
    produce(&at, "t", batch.clone()).await;
    assert_eq!(offsets(stream, 9, 2).await, "ok [9, 10]", "the end has moved");

    let stream = &mut behind(0).await;
    call(&at, 2, super::records::trimming("t", &[3])).await;
    assert_eq!(offsets(stream, 2, 2).await, "OffsetOutOfRange []");

    let stream = &mut behind(3).await;
    call(&at, 4, with!(DeleteTopicsRequest, topic_names: vec![name("t")], timeout_ms: 60_000)).await;
    fill(6).await;
    assert_eq!(offsets(stream, 5, 2).await, "ok [5]", "another topic has the name");
}

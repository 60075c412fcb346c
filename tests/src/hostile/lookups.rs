//! Invalid `ListOffsets` and `Metadata` requests, and calls without parameters. Bad topics are in `names.rs`.

use tidelog_proto::api::v1;
use tidelog_proto::api::v1::list_offsets_query::Place;
use tidelog_proto::error_code::ErrorCode;

use super::host::{Host, PLAIN, by_name};
use super::row::Row;
use super::seen::{Seen, body, call, first_error};
use super::wire::sends_message;

pub(super) fn rows() -> Vec<Row> {
    let list = |what: &str, must: Seen, place: Option<Place>, isolation_level: i32| {
        Row::new(format!("ListOffsets {what}"), must, async move |host: &Host| {
            let topic = Some(by_name(PLAIN));
            let queries = vec![v1::ListOffsetsQuery { topic, partition: 0, place, reader_offset: None }];
            let request = v1::ListOffsetsRequest { queries, isolation_level };
            Ok(first_error!(host.broker().list_offsets(request).await?, list_offsets_result))
        })
    };
    let latest = Some(Place::Named(v1::NamedOffset::Latest.into()));
    let invalid = || body(ErrorCode::InvalidRequest);
    let of_all = || v1::MetadataRequest { topics: vec![by_name(PLAIN)], all_topics: true, ..Default::default() };
    vec![
        list("without a position", invalid(), None, 0),
        list("of an unspecified named position", invalid(), Some(Place::Named(0)), 0),
        list("of an unknown named position", invalid(), Some(Place::Named(-1)), 0),
        list("at an unknown isolation level", call(ErrorCode::InvalidRequest), latest, 9),
        list("at the beginning of time", Seen::Answered, Some(Place::TimestampMs(i64::MIN)), 0),
        list("at the end of time", Seen::Answered, Some(Place::TimestampMs(i64::MAX)), 0),
        sends_message("of nothing", Seen::Answered, "Broker/ListOffsets", v1::ListOffsetsRequest::default),
        sends_message("of all topics and one", call(ErrorCode::InvalidRequest), "Broker/Metadata", of_all),
        Row::new(
            "Metadata that would create a topic",
            body(ErrorCode::UnknownTopicOrPartition),
            async |host: &Host| {
                let topics = vec![by_name("nowhere")];
                let request = v1::MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
                let response = host.broker().metadata(request).await?.into_inner();
                Ok(Seen::of_body(response.topics[0].error.as_ref()))
            },
        ),
        Row::new("a thousand producer ids, none of which is used", Seen::Answered, async |host: &Host| {
            for _ in 0..1000 {
                host.broker().init_producer_id(v1::InitProducerIdRequest {}).await?;
            }
            Ok(Seen::Answered)
        }),
    ]
}

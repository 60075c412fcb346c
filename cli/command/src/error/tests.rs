//! Tests that each error message names the offending value, the cause and the next step.

use std::path::PathBuf;

use tidelog_client::{AdminError, CallError, ConsumeError, Offset, OffsetRange, PartitionId, TopicName};

use crate::error::CommandError;
use crate::error::context::ContextError;
use crate::views::error::RequestError;

#[test]
fn errors_name_the_value_the_cause_and_the_next_step() {
    let text = str::to_owned;
    let overtaken = ConsumeError::OffsetOutOfRange {
        topic: TopicName::new("orders").unwrap(),
        partition: PartitionId::new(0),
        position: Some(Offset::new(5)),
        range: Some(OffsetRange { log_start_offset: Offset::new(50), high_watermark: Offset::new(100) }),
    };
    let address = |addresses| CommandError::Connect {
        addresses: text(addresses),
        error: CallError::Address { address: text("h:x") },
    };
    let unreachable = CallError::Unreachable { address: text("127.0.0.1:1"), reason: text("connection refused") };
    for (error, expected) in [
        (address("h:x"), "address \"h:x\": the port must be a number from 1 to 65535"),
        (address("h:x (context prod)"), "address \"h:x\": the port must be a number from 1 to 65535 (context prod)"),
        (
            CommandError::Connect { addresses: text("127.0.0.1:1 (context prod)"), error: unreachable },
            "broker 127.0.0.1:1 cannot be reached: connection refused; check that a broker runs at 127.0.0.1:1 \
             (context prod), select another with --bootstrap HOST:PORT, or start a local cluster with tidelog dev up",
        ),
        (
            CommandError::HttpPort { address: text("h:1") },
            "h:1 is the HTTP port of a broker; commands use its gRPC port, by default 7420",
        ),
        (
            CommandError::consume(overtaken.clone(), Some("billing")),
            "orders/0: offset 5 is out of range, valid are 50 to 100 (exclusive): 45 unread records were deleted; \
             to resume at the first remaining records, run: tidelog group seek billing --to +0",
        ),
        (
            CommandError::consume(overtaken, None),
            "orders/0: offset 5 is out of range, valid are 50 to 100 (exclusive): 45 unread records were deleted",
        ),
        (
            RequestError::UnknownTopic(text("orders")).into(),
            "there is no topic orders; to create it, run: tidelog topic create orders; to list all topics, run: \
             tidelog topic list",
        ),
        (
            CommandError::NothingToSeek { group: text("billing") },
            "group billing has no committed offsets to reset; name its topics with --topics",
        ),
        (
            CommandError::OffsetsFile { path: PathBuf::from("o.csv"), line: 3, text: text("orders,2") },
            "o.csv, line 3: \"orders,2\" is not an offset; allowed are a table with topic, partition and offset, and \
             the output of tidelog group describe --output json",
        ),
        (
            CommandError::Context(ContextError::Unknown { name: text("prod"), known: Vec::new() }),
            "there is no context prod; to create it, run: tidelog context add prod HOST:PORT",
        ),
        (
            AdminError::Call(CallError::NoLeader).into(),
            "the partition has no leader now; to list the offline brokers, run: tidelog cluster health",
        ),
    ] {
        assert_eq!(error.to_string(), expected);
    }
}

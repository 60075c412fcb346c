//! The console shows and searches decoded text.

use super::{fetch, search};
use crate::broker::Broker;
use crate::http::text;

const PAGES: [&str; 2] = ["/topics/orders", "/queues/emails"];

fn broker_with_queue() -> Broker {
    let broker = Broker::start();
    broker.done("topic create orders -p 1");
    broker.done("queue create emails --topic orders");
    broker
}

#[test]
fn escapes_of_json_and_properties_of_amqp_are_shown_and_searched_as_text() {
    let broker = broker_with_queue();
    let stored = r#"{"note":"Gr\u00fc\u00dfe \u003cimg","path":"C:\\temp","body":"[\"K\\u00f6ln\"]"}"#;
    let shown = r#"{"note":"Grüße &lt;img","path":"C:\\temp","body":"[\"K\\u00f6ln\"]"}"#;
    broker.produce("orders", stored);
    // The flags of priority and app_id, then 7 and "shop".
    let message = r#"{"value":"[]","headers":[{"key":"amqp-properties","value":"\b\b\u0007\u0004shop"}]}"#;
    broker.produce("orders --format json", message);
    for path in PAGES {
        for input in ["GRÜßE", r"Gr\u00fc", r"C:\temp", "köln", "value ~ \"Grüße\"", "value.note ~ \"^Grü\""] {
            assert_eq!(search(&broker, path, input), (vec![shown.to_owned()], String::new()), "{path} {input}");
        }
        assert_eq!(search(&broker, path, "priority: 7").0, ["[]"]);
        let page = text(&fetch(&broker, path));
        assert!(page.contains("app_id: shop") && !page.contains("amqp-properties"), "{page}");
    }
    assert!(fetch(&broker, "/topics/orders?as=text").contains(stored));
}

#[test]
fn a_search_counts_the_values_that_it_cannot_read() {
    let broker = broker_with_queue();
    broker.produce("orders -f %k:%v{hex}", "avro:000000000702\nbinary:ff00\n");
    broker.produce("orders -f %k:%v", "text:plain\njson:{\"dish\":\"tea\"}\n");
    for path in PAGES {
        for (input, match_count, warning) in [
            ("tea", 1, "left out 2 records whose value it cannot read, such as partition 0, offset 0: it starts like"),
            ("value ~ \"tea\"", 1, "left out 2 records"),
            ("!(value ~ \"tea\")", 2, "left out 1 record "),
            ("value.dish != \"soup\"", 1, "left out 3 records"),
            ("key == \"text\" && value.dish", 0, "offset 2: it is not JSON"),
            ("key == \"json\" && value.dish", 1, ""),
            ("key == \"avro\"", 1, ""),
            ("", 4, ""),
        ] {
            let (lines, warned) = search(&broker, path, input);
            assert_eq!(lines.len(), match_count, "{path} {input}");
            assert!(warned.contains(warning) && warned.is_empty() == warning.is_empty(), "{path} {input}: {warned}");
        }
    }
    assert!(fetch(&broker, "/topics/orders?from=start&filter=tea").contains("left out 2 records"));
    assert!(fetch(&broker, "/topics/orders/records.jsonl?filter=tea").ends_with("\"unreadable\":2}\n"));
    assert!(fetch(&broker, "/topics/orders/records.csv?filter=tea").contains("unreadable values: 2"));
}

//! The page of AMQP exchanges, queues, bindings and policies. It does not refresh itself, as it reads a whole topic.

use std::collections::{BTreeSet, HashMap};

use maud::{Html, html};
use tidelog_client::QueuePartition;
use tidelog_command::views::amqp::{Row, policies, tables};
use tidelog_command::views::queues::{Queues, Summary, ready, unsettled};
use tidelog_proto::security::AMQP_TOPIC;

use super::components::form::name_search;
use super::components::number::{count, known};
use super::components::table::{Column, capped, numbers, text};
use super::request::encoded;
use super::view::{ANSWER_TIMEOUT, Failure, Shown, View};

/// The maximum number of queues whose messages are counted. Each costs requests.
const COUNTED_MAX: usize = 500;

const EXCHANGES: [Column; 8] = [
    text("Exchange"),
    text("Virtual host"),
    text("Type"),
    numbers("Bindings"),
    numbers("Messages in its queues"),
    text("Flags"),
    text("Arguments"),
    text("Native name"),
];

const QUEUES: [Column; 9] = [
    text("Queue"),
    text("Virtual host"),
    numbers("Ready"),
    numbers("Unacked"),
    numbers("Total"),
    numbers("Consumers"),
    text("Flags"),
    text("Arguments"),
    text("Native name"),
];

const BINDINGS: [Column; 6] =
    [text("Exchange"), text("Virtual host"), text("Binding key"), text("To"), text("Destination"), text("Arguments")];

const POLICIES: [Column; 6] = [
    text("Policy"),
    text("Virtual host"),
    text("Pattern"),
    text("Applies to"),
    numbers("Priority"),
    text("Definition"),
];

/// Identifies an exchange or a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Name<'a> {
    virtual_host: &'a str,
    name: &'a str,
}

/// What the rows refer to.
struct Index<'a> {
    /// The bindings of each exchange.
    bindings: HashMap<Name<'a>, Vec<&'a Row>>,
    /// The native name of each queue that is not exclusive.
    stored: HashMap<Name<'a>, &'a str>,
    /// The counts of queues, by native name.
    summaries: HashMap<String, Summary>,
}

pub(super) async fn show(view: View<'_>) -> Shown {
    view.require_read(AMQP_TOPIC)?;
    let ([exchanges, queues, bindings], mut policies) = tokio::try_join!(tables(view.client), policies(view.client))?;
    let part = view.parameter("name").to_lowercase();
    let has_part = |name: &String| name.to_lowercase().contains(&part);
    let is_named = |([virtual_host, name, native, ..], _): &Row| [virtual_host, name, native].into_iter().any(has_part);

    // A search also shows what is bound to its results, and their policies.
    let named: BTreeSet<_> = exchanges.iter().chain(&queues).filter(|row| is_named(row)).map(Name::of).collect();
    let ends = |binding| [Name::of(binding), Name::destination(binding)];
    let mut shown_bindings: Vec<&Row> = bindings.iter().collect();
    shown_bindings.retain(|binding| ends(*binding).iter().any(|end| named.contains(end)));
    let bound: BTreeSet<_> = shown_bindings.iter().flat_map(|binding| ends(*binding)).collect();
    let is_shown = |row: &&Row| is_named(row) || bound.contains(&Name::of(row));
    let shown_exchanges: Vec<&Row> = exchanges.iter().filter(is_shown).collect();
    let shown_queues: Vec<&Row> = queues.iter().filter(is_shown).collect();
    let is_applied = |(_, policy): &Row| {
        let field = if policy["operator"] == true { "operator_policy" } else { "policy" };
        let mut shown = shown_exchanges.iter().chain(&shown_queues);
        shown.any(|(_, object)| object[field] == policy["policy"] && object["virtual_host"] == policy["virtual_host"])
    };
    policies.retain(|policy| is_named(policy) || is_applied(policy));

    let mut index = Index::new(&queues, &bindings);
    index.count_messages(view, &shown_queues, &shown_exchanges).await?;
    let when_empty = if part.is_empty() { "AMQP clients have declared none." } else { "There are none." };
    Ok(html! {
        h1 { "Exchanges" }
        (name_search(view.parameter("name")))
        (capped("Exchanges", &EXCHANGES, shown_exchanges.iter().map(|row| index.exchange_row(row)), when_empty))
        h2 { "Queues" }
        (capped("Queues", &QUEUES, shown_queues.iter().map(|row| index.queue_row(row)), when_empty))
        @if !shown_queues.is_empty() {
            p.hint { "Totals include delayed messages. The messages of exclusive queues are not counted." }
        }
        h2 { "Bindings" }
        (capped("Bindings", &BINDINGS, shown_bindings.iter().map(|row| index.binding_row(row)), when_empty))
        h2 { "Policies" }
        (capped("Policies", &POLICIES, policies.iter().map(policy_row), "There are none."))
    })
}

impl<'a> Name<'a> {
    /// Returns the name of an exchange or a queue, or the source of a binding.
    fn of(([virtual_host, name, ..], _): &'a Row) -> Self {
        Self { virtual_host, name }
    }

    fn destination(([virtual_host, _, _, _, name, _], _): &'a Row) -> Self {
        Self { virtual_host, name }
    }
}

impl<'a> Index<'a> {
    fn new(queues: &'a [Row], bindings: &'a [Row]) -> Self {
        let mut index = Self { bindings: HashMap::new(), stored: HashMap::new(), summaries: HashMap::new() };
        for binding in bindings {
            index.bindings.entry(Name::of(binding)).or_default().push(binding);
        }
        for queue in queues {
            index.stored.extend(stored_name(queue).map(|native| (Name::of(queue), native)));
        }
        index
    }

    /// Looks up the counts of these queues, and then of those that are bound to these exchanges.
    async fn count_messages(
        &mut self,
        view: View<'_>,
        queues: &[&'a Row],
        exchanges: &[&'a Row],
    ) -> Result<(), Failure> {
        let all = Queues::list(view.client).await?;
        let mut wanted: Vec<&str> = queues.iter().filter_map(|queue| stored_name(queue)).collect();
        wanted.extend(exchanges.iter().flat_map(|exchange| self.bound_queues(exchange)));
        let mut seen = BTreeSet::new();
        wanted.retain(|native| seen.insert(*native));
        let listings: Vec<_> = wanted.iter().take(COUNTED_MAX).filter_map(|native| all.get(native)).collect();
        let summaries = all.summaries(&listings, ANSWER_TIMEOUT).await;
        self.summaries = summaries.into_iter().map(|summary| (summary.listing.name.clone(), summary)).collect();
        Ok(())
    }

    /// Returns the native name of a binding's destination, if that is a stored queue.
    fn bound_queue(&self, binding: &'a Row) -> Option<&'a str> {
        let (_, object) = binding;
        self.stored.get(&Name::destination(binding)).copied().filter(|_| object["destination_type"] == "queue")
    }

    fn bound_queues(&self, exchange: &'a Row) -> BTreeSet<&'a str> {
        let bindings = self.bindings.get(&Name::of(exchange)).into_iter().flatten();
        bindings.filter_map(|binding| self.bound_queue(binding)).collect()
    }

    fn messages(&self, native: &str, of: fn(&QueuePartition) -> u64) -> Option<u64> {
        self.summaries.get(native)?.sum(of)
    }

    fn exchange_row(&self, exchange: &'a Row) -> Vec<Html> {
        let ([virtual_host, name, native, kind, flags, arguments], _) = exchange;
        vec![
            html! { a href={ "?name=" (encoded(native)) } { (name) } },
            html! { (virtual_host) },
            html! { (kind) },
            count(self.bindings.get(&Name::of(exchange)).map_or(0, Vec::len)),
            known(self.bound_queues(exchange).into_iter().map(|queue| self.messages(queue, unsettled)).sum()),
            html! { (flags.replace(',', ", ")) },
            arguments_cell(arguments),
            html! { code.hint { (native) } },
        ]
    }

    fn queue_row(&self, queue: &Row) -> Vec<Html> {
        let ([virtual_host, name, native, consumers, flags, arguments], _) = queue;
        let stored = stored_name(queue);
        let messages = |of: fn(&QueuePartition) -> u64| known(stored.and_then(|native| self.messages(native, of)));
        vec![
            queue_cell(name, stored),
            html! { (virtual_host) },
            messages(|partition| ready(partition) + partition.unread),
            messages(|partition| partition.acquired),
            messages(unsettled),
            html! { (consumers) },
            html! { (flags.replace(',', ", ")) },
            arguments_cell(arguments),
            html! { code.hint { (native) } },
        ]
    }

    fn binding_row(&self, binding: &'a Row) -> Vec<Html> {
        let ([virtual_host, exchange, key, kind, destination, arguments], _) = binding;
        vec![
            html! { (exchange) },
            html! { (virtual_host) },
            html! { code { (key) } },
            html! { (kind) },
            queue_cell(destination, self.bound_queue(binding)),
            arguments_cell(arguments),
        ]
    }
}

/// Returns the native name of a queue, unless it is exclusive and so in the memory of a broker.
fn stored_name(([_, _, native, ..], object): &Row) -> Option<&str> {
    object["broker"].is_null().then_some(native)
}

fn policy_row(([virtual_host, name, pattern, applies_to, priority, definition], _): &Row) -> Vec<Html> {
    vec![
        html! { (name) },
        html! { (virtual_host) },
        html! { code { (pattern) } },
        html! { (applies_to) },
        html! { (priority) },
        arguments_cell(definition),
    ]
}

fn queue_cell(name: &str, native: Option<&str>) -> Html {
    html! { @if let Some(native) = native { a href={ "/queues/" (native) } { (name) } } @else { (name) } }
}

fn arguments_cell(arguments: &str) -> Html {
    html! { @if arguments != "{}" { div.free { code { (arguments) } } } }
}

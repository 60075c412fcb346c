//! The page of a topic: a summary, and tabs for its records, partitions, consumers and configs.

use futures_util::{StreamExt, future, stream};
use maud::{Html, html};
use tidelog_client::{
    Admin, ConfigEntry, ConfigSource, Operation, PartitionDescription, Resource, TierDescription, TopicDescription,
};
use tidelog_command::topic_configs::config;
use tidelog_command::views::transactions::held_back;
use tidelog_raft::metadata::TopicConfigKey;

use super::replicas::{self, Replicas};
use super::{Tab, changes, throughput};
use crate::components::form::read_only;
use crate::components::number::{known, known_size, number, offset_link, size};
use crate::components::table::{numbers, table, text};
use crate::configs::{self, Config};
use crate::view::{ANSWER_TIMEOUT, Shown, View};
use crate::{groups, queues, records, transactions};

/// Maximum number of topics or groups that are described at once.
pub(super) const LOOKUPS_MAX: usize = 16;

/// The maximum number of consumer groups that the page examines when it looks for this topic's readers.
const GROUPS_MAX: usize = 200;

/// The tabs, with their titles.
const TABS: [(Tab, &str); 4] = [
    (Tab::Records, "Records"),
    (Tab::Partitions, "Partitions"),
    (Tab::Consumers, "Consumers"),
    (Tab::Configs, "Configs"),
];

pub(crate) async fn show(view: View<'_>, name: &str, tab: Tab) -> Shown {
    let admin = view.client.admin();
    let topic = &admin.describe_topic(name).await?;
    // The "Follow" button polls for just the records section, so skip the rest of the page.
    if view.parameter("section") == "records" {
        return Ok(records::section(view, topic).await);
    }

    let content = async {
        match tab {
            Tab::Records => records_tab(view, topic).await,
            Tab::Partitions => partitions_tab(view, topic).await,
            Tab::Consumers => consumers_tab(view, topic).await,
            Tab::Configs => configs_tab(view, topic),
            Tab::Write if has_form(view, topic, Operation::Write) => records::write_form(view, topic).await,
            Tab::Write => without_form(view, topic, "write", "tidelog produce"),
            Tab::Deletion if has_form(view, topic, Operation::Delete) => changes::delete_form(view, topic).await,
            Tab::Deletion => without_form(view, topic, "delete", "tidelog topic delete"),
        }
    };
    let (replicas, content) = tokio::join!(Replicas::of_leaders(&admin, std::slice::from_ref(topic)), content);

    Ok(html! {
        div.title {
            div { (view.names.heading(name)) }
            @if has_form(view, topic, Operation::Write) && tab != Tab::Write {
                a.button href=(Tab::Write.address(name)) { "Write a record" }
            }
            @if has_form(view, topic, Operation::Delete) && tab != Tab::Deletion {
                a.button.second-choice href=(Tab::Deletion.address(name)) { "Delete…" }
            }
        }
        section data-live id="summary" { (summary(topic, &replicas)) }
        nav.tabs aria-label="Parts of the topic" {
            @for (other, title) in TABS {
                a href=(other.address(name)) aria-current=[(other == tab).then_some("page")] { (title) }
            }
        }
        (content)
    })
}

/// Checks whether the page has the form for an operation. A refresh needs no forms.
fn has_form(view: View<'_>, topic: &TopicDescription, operation: Operation) -> bool {
    !view.is_refresh && may(view, topic, operation)
}

fn may(view: View<'_>, topic: &TopicDescription, operation: Operation) -> bool {
    // Only brokers write to internal topics.
    view.may_change && !topic.internal && view.may(operation, Resource::Topic(topic.name.as_str()))
}

/// Explains why a form is missing that needs `permission` and does the same as `command`.
fn without_form(view: View<'_>, topic: &TopicDescription, permission: &str, command: &str) -> Html {
    html! {
        @if topic.internal {
            p.problem { "Only brokers change an internal topic." }
        } @else if view.may_change {
            p.problem { "This form needs the permission " code { (permission) } " on the topic." }
        } @else {
            (read_only(command))
        }
    }
}

fn summary(topic: &TopicDescription, replicas: &Replicas) -> Html {
    let unled = topic.partitions.iter().filter(|partition| partition.leader.is_none()).count();
    html! {
        dl.summary {
            div { dt { "Offsets" } dd { (known(replicas.sum(topic, replicas::records_in))) } }
            div { dt { "Size" } dd { (known_size(replicas.sum(topic, |replica| replica.log_bytes))) } }
            div {
                dt { "Partitions" }
                dd { (topic.partitions.len()) @if unled > 0 { ", " span.problem { (unled) " without a leader" } } }
            }
            div { dt { "Replicas" } dd { (topic.replication_factor) } }
            @if let Some(policy) = config(topic, TopicConfigKey::CleanupPolicy) {
                div { dt { "Cleanup" } dd { (policy) } }
                @if policy.contains("delete") { div { dt { "Kept for" } dd { (super::retention(topic)) } } }
            }
        }
    }
}

async fn records_tab(view: View<'_>, topic: &TopicDescription) -> Html {
    let admin = view.client.admin();
    let records = async { if view.is_refresh { None } else { Some(records::section(view, topic).await) } };
    let (held, records) = tokio::join!(held_back(&admin, topic), records);
    html! {
        // An open transaction hides the newest records, so it is named above them.
        section data-live id="held" { @if !held.is_empty() { (transactions::held_back_table(&held)) } }
        @if let Some(records) = records { (records) }
    }
}

async fn partitions_tab(view: View<'_>, topic: &TopicDescription) -> Html {
    let admin = view.client.admin();
    let (throughput, replicas, tiers) = tokio::join!(
        throughput::section(&admin, topic),
        Replicas::of_holders(&admin, topic),
        admin.describe_tier(topic, ANSWER_TIMEOUT),
    );
    html! {
        (throughput)
        section data-live id="partitions" {
            (partitions(topic, &replicas))
            @if !tiers.is_empty() {
                h2 { "Tiered storage" }
                (tier_table(&tiers))
            }
        }
        @if has_form(view, topic, Operation::Alter) { (changes::add_partitions_form(view, topic).await) }
        @if has_form(view, topic, Operation::Delete) { (changes::delete_records_form(view, topic)) }
    }
}

async fn consumers_tab(view: View<'_>, topic: &TopicDescription) -> Html {
    let admin = view.client.admin();
    let (groups, queues) = tokio::join!(groups_of(&admin, topic), queues_of(view, topic));
    html! {
        section data-live id="groups" { h2 { "Groups" } (groups) }
        section data-live id="queues" { h2 { "Queues" } (queues) }
    }
}

/// Lists the effective configs. Configs that are set on the topic itself come first.
fn configs_tab(view: View<'_>, topic: &TopicDescription) -> Html {
    if !may(view, topic, Operation::DescribeConfigs) {
        return html! { p.hint { "To see the configs, you need the permission describe-configs on this topic." } };
    }
    let mut entries: Vec<&ConfigEntry> = topic.configs.iter().collect();
    entries.sort_by_key(|entry| entry.source != ConfigSource::Topic);
    let listed = entries.into_iter().map(|entry| Config {
        key: &entry.key,
        value: entry.value.as_deref().unwrap_or_default(),
        set_by: match entry.source {
            ConfigSource::Topic => Some("this topic"),
            ConfigSource::Broker => Some("the brokers"),
            ConfigSource::Default | ConfigSource::Unknown => None,
        },
        is_read_only: entry.read_only,
    });
    let listed: Vec<Config<'_>> = listed.collect();

    html! {
        @if has_form(view, topic, Operation::AlterConfigs) {
            (configs::form(view, &listed, &Tab::Configs.address(topic.name.as_str())))
        }
        section data-live id="configs" { (configs::list(&listed, may(view, topic, Operation::AlterConfigs))) }
    }
}

fn partitions(topic: &TopicDescription, replicas: &Replicas) -> Html {
    let row = |partition: &PartitionDescription| {
        let replica = replicas.leaders(topic, partition);
        vec![
            html! { (partition.partition) },
            html! { @match partition.leader {
                Some(leader) => { (leader) },
                None => { span.problem { "none" } },
            } },
            replicas.holders(topic, partition),
            match replica {
                Some(replica) => {
                    offset_link(topic.name.as_str(), partition.partition.get(), replica.log_start_offset.get())
                }
                None => known(None),
            },
            known(replica.map(|replica| replica.high_watermark.get())),
            known(replica.map(replicas::records_in)),
            known_size(replica.map(|replica| replica.log_bytes)),
            html! { (partition.leader_epoch) },
        ]
    };
    let columns = [
        numbers("Partition"),
        numbers("Leader"),
        text("Replicas"),
        numbers("Start"),
        numbers("End"),
        numbers("Offsets"),
        numbers("Size"),
        numbers("Epoch"),
    ];
    table("Partitions", &columns, topic.partitions.iter().map(row), "There are none.")
}

fn tier_table(tiers: &[TierDescription]) -> Html {
    let row = |tier: &TierDescription| {
        vec![
            html! { (tier.partition) },
            number(tier.local_start_offset.get()),
            number(tier.uploaded_end_offset.get()),
            size(tier.stored_bytes),
            size(tier.waiting_bytes),
            html! { @if let Some(fault) = &tier.fault { span.problem { (fault) } } @else { "–" } },
        ]
    };
    let columns = [
        numbers("Partition"),
        numbers("Local start"),
        numbers("Uploaded end"),
        numbers("Stored"),
        numbers("Waiting"),
        text("Fault"),
    ];
    table("Tiered storage", &columns, tiers.iter().map(row), "There are none.")
}

/// Lists the groups that read the topic: those with a committed offset for it, or with a member reading it.
async fn groups_of(admin: &Admin, topic: &TopicDescription) -> Html {
    let (groups, offsets) = match tokio::try_join!(admin.list_groups(), admin.list_group_offsets(topic.name.as_str())) {
        Ok(listed) => listed,
        Err(error) => return html! { p.problem { "The groups cannot be listed: " (error) } },
    };
    let (committed, mut others): (Vec<_>, Vec<_>) = groups.iter().partition(|it| offsets.contains_key(&it.group_id));
    // A member may read the topic without committing.
    others.retain(|group| group.member_count > 0);
    let reads = others.iter().take(GROUPS_MAX).map(|group| async move {
        let described = admin.describe_group(&group.group_id).await.ok()?;
        described.partitions.iter().any(|partition| partition.topic_id == topic.id).then(|| groups::row(group))
    });
    let reads: Vec<_> = reads.collect();
    let rows: Vec<Vec<Html>> = stream::iter(reads).buffered(LOOKUPS_MAX).filter_map(future::ready).collect().await;
    let rows = committed.iter().take(GROUPS_MAX).map(|group| groups::row(group)).chain(rows);
    html! {
        (table("Groups that read the topic", &groups::COLUMNS, rows, "There are none."))
        @if committed.len().max(others.len()) > GROUPS_MAX {
            p.hint { "Only the first " (GROUPS_MAX) " groups were checked." }
        }
    }
}

async fn queues_of(view: View<'_>, topic: &TopicDescription) -> Html {
    html! { @match queues::busiest(view.client, Some(topic.name.as_str())).await {
        Ok((queues, all)) => {
            (queues::queues_table(view, &queues, "There are none."))
            @if all > queues.len() { p.hint { "Only " (queues.len()) " of " (all) " queues are listed." } }
        },
        Err(error) => { p.problem { "The queues cannot be listed: " (error) } },
    } }
}

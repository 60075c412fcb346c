//! The page of a topic: records, partitions, groups, queues and configs.

use futures_util::{StreamExt, future, stream};
use maud::{Markup, html};
use tidelog_client::{
    Admin, ConfigEntry, ConfigSource, Operation, PartitionDescription, Resource, TierDescription, TopicDescription,
};

use super::replicas::{self, Replicas};
use super::{changes, throughput};
use crate::console::components::number::{known, number, size};
use crate::console::components::table::{numbers, table, text};
use crate::console::view::{ANSWER_TIMEOUT, Shown, View};
use crate::console::{groups, queues, records, transactions};
use crate::views::transactions::held_back;

/// Maximum number of topics or groups that are described at once.
pub(super) const LOOKUPS_MAX: usize = 16;

/// The maximum number of consumer groups that the page examines when it looks for this topic's readers.
const GROUPS_MAX: usize = 200;

pub(crate) async fn show(view: View<'_>, topic: &str) -> Shown {
    let admin = view.client.admin();
    let described = admin.describe_topic(topic).await?;
    // The "Follow" button polls for just the records section, so skip the rest of the page.
    if view.parameter("section") == "records" {
        return Ok(records::section(view, &described).await);
    }
    let records = async {
        if view.is_refresh {
            html! {}
        } else {
            records::section(view, &described).await
        }
    };
    let (throughput, replicas, tiers, held, groups, queues, records) = tokio::join!(
        throughput::section(&admin, &described),
        Replicas::of_holders(&admin, &described),
        admin.describe_tier(&described, ANSWER_TIMEOUT),
        held_back(&admin, &described),
        groups_of(&admin, &described),
        queues_of(view, &described),
        records
    );
    // Only brokers write to internal topics.
    let may_change = view.may_change && !described.internal && !view.is_refresh;
    let may = |operation| may_change && view.may(operation, Resource::Topic(described.name.as_str()));
    Ok(html! {
        @if !view.is_refresh {
            (view.names.heading(topic))
            nav.sections aria-label="On this page" {
                a href="#records" { "Records" }
                a href="#partitions" { "Partitions" }
                a href="#groups" { "Groups" }
                a href="#queues" { "Queues" }
                a href="#configs" { "Configs" }
            }
        }
        (throughput)
        (records)
        @if may(Operation::Write) { (records::write_form(view, &described).await) }
        section data-live id="partitions" {
            h2 { "Partitions" }
            (partitions(&described, &replicas))
            @if !tiers.is_empty() {
                h3 { "Tiered storage" }
                (tier_table(&tiers))
            }
            @if !held.is_empty() { (transactions::held_back_table(&held)) }
        }
        @if may(Operation::Alter) { (changes::add_partitions_form(view, &described).await) }
        @if may(Operation::Delete) { (changes::delete_records_form(view, &described)) }
        section data-live id="groups" {
            h2 { "Groups that read it" }
            (groups)
        }
        section data-live id="queues" {
            h2 { "Queues that read it" }
            (queues)
        }
        section data-live id="configs" {
            h2 { "Configs" }
            (configs(&described))
        }
        @if may(Operation::AlterConfigs) { (changes::alter_form(view, &described)) }
        @if may(Operation::Delete) { (changes::delete_form(view, &described).await) }
    })
}

fn partitions(topic: &TopicDescription, replicas: &Replicas) -> Markup {
    let row = |partition: &PartitionDescription| {
        let replica = replicas.leaders(topic, partition);
        vec![
            html! { (partition.partition) },
            html! { @match partition.leader {
                Some(leader) => { (leader) },
                None => { span.problem { "none" } },
            } },
            replicas.holders(topic, partition),
            known(replica.map(|replica| replica.log_start_offset.get())),
            known(replica.map(|replica| replica.high_watermark.get())),
            known(replica.map(replicas::records_in)),
            html! { @match replica { Some(replica) => (size(replica.log_bytes)), None => "–" } },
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

fn tier_table(tiers: &[TierDescription]) -> Markup {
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
async fn groups_of(admin: &Admin, topic: &TopicDescription) -> Markup {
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
    let rows: Vec<Vec<Markup>> = stream::iter(reads).buffered(LOOKUPS_MAX).filter_map(future::ready).collect().await;
    let rows = committed.iter().take(GROUPS_MAX).map(|group| groups::row(group)).chain(rows);
    html! {
        (table("Groups that read the topic", &groups::COLUMNS, rows, "There are none."))
        @if committed.len().max(others.len()) > GROUPS_MAX {
            p.hint { "Only the first " (GROUPS_MAX) " groups were checked." }
        }
    }
}

async fn queues_of(view: View<'_>, topic: &TopicDescription) -> Markup {
    html! { @match queues::busiest(view.client, Some(topic.name.as_str())).await {
        Ok((queues, all)) => {
            (queues::queues_table(view, &queues, "There are none."))
            @if all > queues.len() { p.hint { "Only " (queues.len()) " of " (all) " queues are listed." } }
        },
        Err(error) => { p.problem { "The queues cannot be listed: " (error) } },
    } }
}

/// Lists the effective configs. Configs that are set on the topic itself come first.
fn configs(topic: &TopicDescription) -> Markup {
    let mut configs: Vec<_> = topic.configs.iter().collect();
    configs.sort_by_key(|config| config.source != ConfigSource::Topic);
    let row = |config: &ConfigEntry| {
        vec![
            html! { (config.key) },
            html! { (config.value.as_deref().unwrap_or("–")) },
            html! { @match config.source {
                ConfigSource::Topic => { strong { "this topic" } },
                ConfigSource::Broker => { "the brokers" },
                ConfigSource::Default | ConfigSource::Unknown => { span.hint { "default" } },
            } },
        ]
    };
    let columns = [text("Config"), text("Value"), text("Set by")];
    table("Configs", &columns, configs.into_iter().map(row), "There are none.")
}

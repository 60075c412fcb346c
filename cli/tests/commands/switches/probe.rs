//! Finds out what a cluster gives an application, by using it as one.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::application::{Application, GROUPS, KEYS, publish};
use super::site::Site;

/// What can differ after a switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Records,
    Offsets,
    Definitions,
    /// What groups read next.
    Groups,
    /// The unsettled jobs with their states and attempts.
    JobStates,
    /// What workers get.
    Jobs,
    Bindings,
    Logins,
    ClusterConfigs,
}

/// The lines that were seen of each object.
#[derive(Default)]
pub(super) struct Probe(BTreeMap<(Subject, String), Vec<String>>);

impl Probe {
    pub(super) fn of(site: &Site, application: &Application, publishes: bool) -> Self {
        site.run("cluster health --exit-when-healthy --timeout 60");
        let mut probe = Self::default();
        for (user, token) in &application.tokens {
            let read = site.with_token(token).run("consume orders -o :end");
            let outcome = [read.code == 0, read.stderr.contains("not authorized")];
            probe.add(Subject::Logins, user, [format!("{outcome:?}")]);
        }
        probe.add(Subject::Bindings, "export", site.run("amqp export").stdout.lines());
        if publishes {
            // A backup has the user, but no token.
            let is_refused = site.has_logins && site.with_token(&application.token).run("topic list").code != 0;
            let token = if is_refused { site.run("token create shop").stdout } else { application.token.clone() };
            KEYS.iter().for_each(|key| publish(site, token.trim(), key));
        }
        let configs = site.run("cluster config list").stdout;
        probe.add(Subject::ClusterConfigs, "set", configs.lines().filter(|line| line.contains("7777")).map(|_| "7777"));
        probe.add_topics(site);
        probe.add_queues(site);
        probe
    }

    pub(super) fn differences(&self, other: &Self) -> BTreeSet<Subject> {
        self.differing(other).map(|(subject, _)| *subject).collect()
    }

    pub(super) fn explain(&self, other: &Self) -> String {
        let explain = |key| format!("{key:?}:\n  {:?}\n  {:?}", self.0.get(key), other.0.get(key));
        self.differing(other).map(explain).collect::<Vec<_>>().join("\n")
    }

    /// Checks a standby that was promoted by force. It may lack the last records, and repeat work, but skips none.
    pub(super) fn assert_is_continued_by(&self, standby: &Self) {
        let none = Vec::new();
        let of =
            |probe: &'_ Self, subject, name: &str| probe.0.get(&(subject, name.to_owned())).unwrap_or(&none).clone();
        for (subject, name) in self.differing(standby) {
            let (before, after) = (of(self, *subject, name), of(standby, *subject, name));
            let copied = of(standby, Subject::Records, if *subject == Subject::Groups { "orders" } else { name });
            match subject {
                Subject::Records | Subject::Offsets | Subject::JobStates => {}
                Subject::Groups | Subject::Jobs => {
                    // A job that has not failed on the standby can have to wait there behind one with its key.
                    let waiting = of(standby, Subject::JobStates, name);
                    let is_kept = |it: &String| after.contains(it) || waiting.iter().any(|job| job.starts_with(it));
                    let skipped: Vec<_> = before.iter().filter(|it| copied.contains(it) && !is_kept(it)).collect();
                    assert!(skipped.is_empty(), "{name} skips {skipped:?}\n{}", self.explain(standby));
                }
                _ => panic!("{subject:?} {name} differs\n{}", self.explain(standby)),
            }
        }
    }

    fn add_topics(&mut self, site: &Site) {
        for topic in site.topics() {
            let records = records(site, &topic);
            self.add(Subject::Records, &topic, records.iter().map(|(_, value)| value));
            self.add(Subject::Offsets, &topic, records.iter().map(|(place, _)| place));
            let configs = site.run(&format!("topic describe {topic} --output json")).objects_of("config");
            let decisive = configs.iter().filter(|it| it["key"] == "retention_ms" || it["key"] == "cleanup_policy");
            self.add(Subject::Definitions, &format!("topic {topic}"), decisive.map(|it| &it["value"]));
        }
        for group in GROUPS {
            let read = site.run(&format!("consume orders --group {group} -o start --exit-at-end --output json"));
            self.add(Subject::Groups, group, sorted_values(&read.objects()));
        }
    }

    fn add_queues(&mut self, site: &Site) {
        for queue in site.run("queue list --output json").objects_of("queue") {
            let name = queue["queue"].as_str().unwrap();
            let configs = site.run(&format!("queue describe {name} --output json")).objects_of("config");
            let decisive =
                configs.iter().filter(|it| ["lock_ms", "order", "paused"].contains(&it["key"].as_str().unwrap()));
            let schedules = site.run(&format!("queue schedule list {name} --output json")).objects_of("schedule");
            let definition = decisive.map(|it| &it["value"]).chain(schedules.iter().map(|it| &it["cron"]));
            self.add(Subject::Definitions, &format!("queue {name}"), definition);

            // Only a queue that has delivered all that it can has read every record, and knows which ones are blocked.
            let done = site.run(&format!("queue consume {name} --idle-timeout 1 --output json"));
            self.add(Subject::Jobs, name, sorted_values(&done.objects()));
            let left = site.run(&format!("queue records {name} --output json")).objects();
            let states: BTreeSet<_> =
                left.iter().map(|it| format!("{} {} {}", it["value"], it["state"], it["attempts"])).collect();
            self.add(Subject::JobStates, name, states);
        }
    }

    fn add(&mut self, subject: Subject, name: &str, lines: impl IntoIterator<Item = impl ToString>) {
        self.0.insert((subject, name.to_owned()), lines.into_iter().map(|line| line.to_string()).collect());
    }

    fn differing<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a (Subject, String)> {
        let keys: BTreeSet<_> = self.0.keys().chain(other.0.keys()).collect();
        keys.into_iter().filter(|key| self.0.get(key) != other.0.get(key))
    }
}

/// Returns the partition and the offset of each record, and its value.
pub(super) fn records(site: &Site, topic: &str) -> Vec<(String, String)> {
    let mut records = site.run(&format!("consume {topic} -o :end --output json")).objects();
    records.sort_by_key(|it| (it["partition"].as_u64(), it["offset"].as_u64()));
    records.iter().map(|it| (format!("{}/{}", it["partition"], it["offset"]), it["value"].to_string())).collect()
}

/// Returns the high watermark of each partition.
pub(super) fn ends(site: &Site) -> Vec<Value> {
    let partitions =
        |topic: &String| site.run(&format!("topic describe {topic} --output json")).objects_of("partition");
    site.topics().iter().flat_map(partitions).map(|partition| partition["high_watermark"].clone()).collect()
}

fn sorted_values(records: &[Value]) -> Vec<String> {
    let mut values: Vec<_> = records.iter().map(|it| it["value"].to_string()).collect();
    values.sort();
    values
}

//! Takes a seeded application through each way to another cluster, under load and with kills. Then it probes both sides
//! as applications do. **The differences that it observes must be those that the commands have reported.**
//!
//! Each test runs one seed. `SWITCH_SEEDS=FIRST..END` chooses others.

mod application;
mod probe;
mod site;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fastrand::Rng;
use serde_json::Value;
use tidelog_client::TopicId;
use tidelog_testkit::{pass, poll};

use self::application::Application;
use self::probe::{Probe, Subject};
use self::site::Site;
use crate::damage::copy_dir;

/// Two clusters, of which `east` runs the application.
struct Switch {
    east: Site,
    west: Site,
    application: Application,
    random: Rng,
}

fn for_each_seed(default: u64, scenario: fn(Switch)) {
    let chosen = std::env::var("SWITCH_SEEDS").ok();
    let range = chosen.as_deref().and_then(|range| range.split_once(".."));
    let seeds = range.map_or(default..default + 1, |(first, end)| first.parse().unwrap()..end.parse().unwrap());
    for seed in seeds {
        println!("seed {seed}");
        // Odd seeds have logins, and even ones three brokers.
        let [east, west] = Site::pair(seed % 2 == 1);
        let mut application = Application::new(&east, seed);
        application.work(&east, 25);
        scenario(Switch { east, west, application, random: Rng::with_seed(seed) });
    }
}

impl Switch {
    /// Lets the application work while `west` copies it, and kills a broker there meanwhile.
    fn copy_under_load(&mut self, flags: &str) {
        self.west.run(&format!("mirror create {} {flags}", self.east.name));
        self.application.work(&self.east, 8);
        self.west.kill_one(&mut self.random);
        self.application.work(&self.east, 8);
        self.pass_deleted_events();
    }

    /// The application deletes its events, maybe before their copy. The mirror then waits for the operator.
    fn pass_deleted_events(&self) {
        let name = self.east.name;
        let source = self.east.run("topic describe events --output json").objects_of("partition").remove(0);
        poll("the events are copied", || {
            let described = self.west.run(&format!("mirror describe {name} --partitions --output json"));
            let copy = described.objects_of("partition").into_iter().find(|it| it["topic"] == "events")?;
            if copy["problem"].as_str().is_some_and(|problem| problem.contains("--accept-loss")) {
                self.west.run(&format!("mirror resume {name} --accept-loss"));
            }
            (copy["state"] == "caught-up" && copy["end_offset"] == source["high_watermark"]).then_some(())
        });
    }

    /// Runs a command on `west`, and kills it or a broker at some step. Returns what it and its repetition have printed.
    fn interrupted(&mut self, line: &str, has_begun: fn(&Site) -> bool) -> Vec<Value> {
        let line = format!("{line} --output json");
        let mut first = self.west.admin.spawn(&line);
        while !has_begun(&self.west) && first.0.try_wait().unwrap().is_none() {}
        pass(Duration::from_millis(self.random.u64(..400)));
        if self.random.bool() {
            self.west.kill_one(&mut self.random);
        }
        drop(first.0.kill());
        let printed = std::io::read_to_string(first.0.stdout.take().unwrap()).unwrap();
        let earlier = printed.lines().filter_map(|line| serde_json::from_str(line).ok());
        earlier.chain(self.west.run(&line).objects()).collect()
    }

    /// Promotes `west`. Returns what the report and the warnings are about.
    fn promote(&mut self, flags: &str) -> BTreeSet<Subject> {
        let name = self.east.name;
        let has_begun = |site: &Site| site.admin.run("mirror list").stdout.contains(" promot");
        let printed = self.interrupted(&format!("mirror promote {name} {flags}"), has_begun);
        assert!(printed.iter().all(|it| it["type"] != "warning"), "{printed:?}");
        reported_subjects(&printed)
    }

    /// Asks for the report as an operator would before the switch.
    fn verify(&self) -> BTreeSet<Subject> {
        // A change of the mirror starts its next look at once.
        self.west.run(&format!("mirror alter {} --rate 100MiB", self.east.name));
        reported_subjects(&self.west.run(&format!("mirror verify {} --output json", self.east.name)).objects())
    }

    #[track_caller]
    fn assert_differs_in(&self, reported: &BTreeSet<Subject>) {
        let has_bindings = !reported.contains(&Subject::Bindings);
        let [before, after] = [&self.east, &self.west].map(|site| Probe::of(site, &self.application, has_bindings));
        assert_eq!(before.differences(&after), *reported, "{}", before.explain(&after));
    }

    /// Tiers all topics, and waits until the store has everything.
    fn upload(&self) {
        for topic in self.east.topics() {
            self.east.run(&format!("topic alter {topic} -c tiered=true -c segment_ms=200"));
        }
        for topic in self.east.topics() {
            poll("the topic is uploaded", || {
                let described = self.east.run(&format!("topic describe {topic} --output json"));
                let sum =
                    |kind, field| described.objects_of(kind).iter().filter_map(|it| it[field].as_u64()).sum::<u64>();
                (sum("tier", "uploaded_end_offset") == sum("partition", "high_watermark")).then_some(())
            });
        }
        // The state of queues and groups follows within `tier_save_interval_ms`.
        pass(Duration::from_secs(3));
    }

    /// Restores `west` from a copy of the store, and follows the runbook. Returns what the command has printed.
    fn restore_from_copy(&mut self, damage: impl FnOnce(&Path, &mut Rng)) -> Vec<Value> {
        self.upload();
        self.east.pause();
        let store = self.west.new_store();
        copy_dir(&self.east.store(), &store);
        self.east.resume();
        damage(&store, &mut self.random);
        self.west.restart();
        let planned = self.west.run("tier restore --dry-run --output json").objects();
        assert_eq!(self.west.topics(), [""; 0]);
        let printed = match warns(&planned, "topic prices lacks records") {
            true => self.restore_with_damaged_copy(),
            false => self.interrupted("tier restore", |site| !site.topics().is_empty()),
        };
        assert_eq!(reported_topics(&planned), reported_topics(&printed), "{planned:?}\n{printed:?}");
        for queue in printed.iter().filter(|it| it["type"] == "queue") {
            let name = queue["queue"].as_str().unwrap();
            if !warns(&printed, &format!("queue {name} was paused")) {
                self.west.run(&format!("queue resume {name}"));
            }
        }
        for topic in printed.iter().filter(|it| it["type"] == "topic") {
            for (key, value) in topic["former_retention"].as_object().unwrap() {
                let name = topic["topic"].as_str().unwrap();
                self.west.run(&format!("topic alter {name} -c {key}={}", value.as_str().unwrap()));
            }
        }
        printed
    }

    /// A compacted topic that lacks an object stays offline until the operator accepts that.
    fn restore_with_damaged_copy(&self) -> Vec<Value> {
        let mut restore = self.west.admin.spawn("tier restore --output json");
        self.west.run("topic alter prices -c tier_skip_damaged_copy=true");
        let printed = std::io::read_to_string(restore.0.stdout.take().unwrap()).unwrap();
        assert!(restore.0.wait().unwrap().success(), "{printed}");
        printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

fn reported_subjects(printed: &[Value]) -> BTreeSet<Subject> {
    let differences = printed.iter().filter(|it| it["type"] == "change_at_switch" && it["kind"] != "not-saved");
    // On the way back, the standby still has the users that its source has deleted. Their tokens work on neither side.
    let differences = differences.filter(|it| !it["message"].as_str().unwrap().starts_with("the promotion disables"));
    let subject = |difference: &Value| match difference["kind"].as_str().unwrap() {
        "offsets" => Subject::Offsets,
        "logins" => Subject::Logins,
        "bindings" => Subject::Bindings,
        "cluster-configs" => Subject::ClusterConfigs,
        _ => panic!("the application has no cause for {difference}"),
    };
    differences.map(subject).collect()
}

/// Lists the topics that a restore has named as not being exact.
fn reported_topics(printed: &[Value]) -> BTreeSet<&str> {
    let named = printed.iter().filter(|it| it["type"] == "change_at_switch").flat_map(|it| it["topics"].as_array());
    let shortened = printed.iter().filter(|it| it["former_high_watermark"].as_u64() > it["end_offset"].as_u64());
    named.flatten().chain(shortened.map(|it| &it["topic"])).filter_map(Value::as_str).collect()
}

fn warns(printed: &[Value], text: &str) -> bool {
    printed.iter().any(|it| it["type"] == "warning" && it["message"].as_str().unwrap().contains(text))
}

fn files(folder: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { [path].into() }).collect()
}

/// Deletes each object of a topic, and each manifest, with a chance of one in six. Returns the IDs of the topics that have
/// lost the newest manifest of a partition.
fn lose_objects(store: &Path, random: &mut Rng) -> BTreeSet<String> {
    let mut outdated = BTreeSet::new();
    for path in files(store) {
        let topic_id = path.strip_prefix(store).unwrap().iter().nth(1).map_or("", |name| name.to_str().unwrap());
        if topic_id.parse::<TopicId>().is_ok() && random.u8(..6) == 0 {
            let folder = path.parent().unwrap();
            if folder.ends_with("manifest") && files(folder).last() == Some(&path) {
                outdated.insert(topic_id.to_owned());
            }
            fs::remove_file(&path).unwrap();
        }
    }
    outdated
}

/// Checks whether a record lies below the end that a restore has printed for its partition.
fn is_below_end(printed: &[Value], topic: &str, place: &str) -> bool {
    let (partition, offset) = place.split_once('/').unwrap();
    let [partition, offset] = [partition, offset].map(|number| number.parse::<u64>().unwrap());
    let is_meant = |it: &&Value| it["type"] == "partition" && it["topic"] == topic && it["partition"] == partition;
    printed.iter().rfind(is_meant).unwrap()["end_offset"].as_u64() > Some(offset)
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_planned_switch_of_a_standby_changes_nothing_there_and_back() {
    for_each_seed(1, |mut switch| {
        for flags in ["--standby", "--standby --replace --accept records"] {
            switch.copy_under_load(flags);
            assert_eq!(switch.promote("--idle 0"), [].into());
            switch.assert_differs_in(&[].into());
            std::mem::swap(&mut switch.east, &mut switch.west);
            switch.application.work(&switch.east, 8);
        }
    });
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_forced_promotion_skips_nothing_that_was_copied() {
    for_each_seed(2, |mut switch| {
        switch.copy_under_load("--standby");
        assert_eq!(switch.verify(), [].into());
        switch.application.use_records(&switch.east, switch.random.usize(..30));
        switch.east.pause();
        assert_eq!(switch.promote("--force"), [].into());
        switch.east.resume();
        let [before, after] = [&switch.east, &switch.west].map(|site| Probe::of(site, &switch.application, false));
        before.assert_is_continued_by(&after);
    });
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_plain_mirror_differs_in_what_it_reports() {
    for_each_seed(3, |mut switch| {
        switch.copy_under_load("");
        let reported = switch.verify();
        assert!(switch.promote("--idle 0").is_subset(&reported));
        switch.assert_differs_in(&reported);
    });
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_restore_from_the_store_differs_in_nothing() {
    for_each_seed(5, |mut switch| {
        switch.restore_from_copy(|_, _| ());
        switch.assert_differs_in(&[].into());
    });
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_store_that_lacks_objects_gives_the_exact_records_or_a_warning() {
    for_each_seed(7, |mut switch| {
        for topic in switch.east.topics() {
            switch.east.run(&format!("topic alter {topic} -c tiered=true -c segment_ms=200"));
        }
        switch.application.use_records(&switch.east, 15);
        let mut outdated = BTreeSet::new();
        let printed = switch.restore_from_copy(|store, random| outdated = lose_objects(store, random));
        for topic in switch.east.topics().iter().filter(|topic| !reported_topics(&printed).contains(topic.as_str())) {
            let described = switch.east.run(&format!("topic describe {topic} --output json")).objects_of("topic");
            let mut expected = probe::records(&switch.east, topic);
            // Without its newest manifest and its last objects, a partition looks as it did before their upload.
            if outdated.contains(described[0]["id"].as_str().unwrap()) {
                expected.retain(|(place, _)| is_below_end(&printed, topic, place));
            }
            assert_eq!(probe::records(&switch.west, topic), expected, "{topic}: {printed:?}");
        }
    });
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_backup_differs_in_what_it_reports() {
    for_each_seed(9, |mut switch| {
        let backup = switch.east.path("backup");
        switch.east.run(&format!("backup --cluster {backup}"));
        let restore = format!("restore --cluster {backup} --output json");
        let reported = reported_subjects(&switch.west.run(&format!("{restore} --dry-run")).objects());
        let mut first = switch.west.admin.spawn(&restore);
        poll("the restore has begun", || switch.west.topics().pop());
        pass(Duration::from_millis(switch.random.u64(..300)));
        drop(first.0.kill());
        first.0.wait().unwrap();
        // The journal goes last, so a restore without it has ended.
        if switch.west.topics().iter().any(|topic| topic.starts_with("__tidelog_restore")) {
            assert_eq!(reported_subjects(&switch.west.run(&restore).objects()), reported);
        }

        // A partition without records shows other offsets only by its end.
        let has_other_ends = probe::ends(&switch.east) != probe::ends(&switch.west);
        let [before, after] = [&switch.east, &switch.west].map(|site| Probe::of(site, &switch.application, true));
        let mut observed = before.differences(&after);
        observed.extend(has_other_ends.then_some(Subject::Offsets));
        assert_eq!(observed, reported, "{}", before.explain(&after));
    });
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn export_and_apply_carry_all_that_people_have_defined() {
    for_each_seed(11, |mut switch| {
        let [definitions, amqp] = ["cluster.toml", "amqp.json"].map(|name| switch.east.path(name));
        let exported = switch.east.run("export").stdout;
        fs::write(&definitions, &exported).unwrap();
        fs::write(&amqp, switch.east.run("amqp export").stdout).unwrap();
        switch.west.run(&format!("amqp import {amqp}"));
        let apply = format!("apply {definitions}");
        switch.interrupted(&apply, |site| site.topics().iter().any(|topic| topic == "events"));
        assert_eq!(switch.west.run("export").stdout, exported);

        let [before, after] = [&switch.east, &switch.west].map(|site| Probe::of(site, &switch.application, false));
        let differences = before.differences(&after);
        let is_carried = |subject| !differences.contains(&subject);
        assert!(is_carried(Subject::Definitions) && is_carried(Subject::Bindings), "{}", before.explain(&after));
    });
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_drill_that_only_reads_the_store_gets_everything_and_writes_nothing() {
    for_each_seed(4, |mut switch| {
        switch.west.configs = "tier_read_only=true";
        let mut before = BTreeSet::new();
        let printed = switch.restore_from_copy(|store, _| before = files(store));
        assert!(printed.iter().any(|it| it["type"] == "change_at_switch" && it["kind"] == "unsaved"), "{printed:?}");
        let verified = switch.west.run("tier verify");
        assert!(verified.code == 0 && !verified.stdout.starts_with("0 objects"), "{verified:?}");
        switch.assert_differs_in(&[].into());
        assert_eq!(files(&switch.west.store()), before);
    });
}

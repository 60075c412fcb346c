//! Backups and restores with logins. A quota holds them up, so that a signal reaches them before they end.

use std::fs;

use rustix::process::Signal;
use tidelog_testkit::poll;

use super::{logged_in, secured, secured_in, token};
use crate::broker::Broker;
use crate::routes::random_text;

#[test]
fn an_interrupted_backup_or_restore_reports_how_far_it_came() {
    let (broker, admin) = secured("");
    admin.done("topic create t -p 1");
    // Each record is a batch, and costs ten minutes of the quota.
    let count = 8;
    admin.produce("t", (random_text(600_000) + "\n").repeat(count));
    let [part, whole] = ["part", "whole"].map(|name| broker.path(name));
    admin.done(&format!("backup t {whole}"));
    admin.done("quota set admin --produce 1KiB --fetch 1KiB");

    let interrupted = |line: &str, has_begun: &dyn Fn() -> bool, expected: &str| {
        let mut copy = admin.spawn(line);
        poll("the copy starts", || has_begun().then_some(()));
        copy.signal(Signal::INT);
        let (stderr, code) = (copy.errors(), copy.wait());
        assert!(stderr.contains("error: interrupted after ") && stderr.contains(expected), "{code}: {stderr}");
        assert_eq!(code, 1);
    };
    let expected = format!("the backup in {part} is incomplete: delete the directory");
    interrupted(&format!("backup t {part}"), &|| fs::exists(&part).unwrap(), &expected);
    admin.refuses(&format!("restore u {part}"), "no backup.json");

    let expected = format!(" of {count} records; the incomplete topic u was deleted");
    interrupted(&format!("restore u {whole}"), &|| admin.done("topic list").contains("\nu "), &expected);
    assert!(!admin.done("topic list").contains("\nu "));

    // A killed restore cannot delete its topic.
    let killed = admin.spawn(&format!("restore u {whole}"));
    poll("the copy starts", || admin.done("topic list").find("\nu "));
    drop(killed);
    assert!(admin.run("topic describe u").stderr.contains("unfinished restore"));
    admin.refuses(&format!("restore u {whole}"), "unfinished restore");
}

#[test]
fn a_user_that_does_not_see_everything_gets_no_backup_of_the_cluster() {
    let (broker, admin) = secured("");
    admin.done("topic create t -p 1");
    let dir = broker.path("backup");
    let backup = format!("backup --cluster {dir}");
    let ana = broker.shell(&format!("token={}", token(&admin, "ana")));
    admin.done("acl allow ana describe security");
    admin.done("acl allow ana read topic:__amqp");
    ana.refuses(&backup, "describe on topic:*");

    // A role also denies to a token that is restricted to other roles.
    admin.done("role create blind");
    admin.done("acl deny role:blind all group:secret");
    admin.done("user create bob --role admin --role blind --no-password");
    let bob = broker.shell(&format!("token={}", admin.run("token create bob --role admin").stdout.trim()));
    bob.refuses(&backup, "deny all group:secret");
    assert!(!fs::exists(&dir).unwrap());

    admin.done("user alter ana --add-role reader --add-role monitor");
    assert!(ana.done(&backup).contains("the tokens of these users: ana, bob"));
    ana.refuses(&format!("restore --cluster {dir}"), "needs the role admin");
}

#[test]
fn an_interrupted_restore_of_a_cluster_starts_nothing_and_can_be_resumed() {
    let from = Broker::start();
    from.done("topic create first -p 1 -c retention_ms=30d");
    from.done(&format!("amqp import {}", from.file("amqp.json", r#"{"queues":[{"vhost":"/","name":"work"}]}"#)));
    from.done("queue schedule create work leap '0 0 29 2 *' -v task");
    // The first record costs ten minutes of the quota.
    let large = format!("1700000000000:{}\n", random_text(600_000));
    let records = format!("{large}1700000000001:small\n");
    from.produce("work -f %T:%v", &records);
    // The last rule would stop a restore that imported it early.
    for line in [
        "user create ana --role admin --no-password",
        "queue alter work --owner ana",
        "acl deny * alter-configs topic:first",
    ] {
        assert_eq!(from.run(line).code, 0, "{line}");
    }
    let dir = from.path("backup");
    from.done(&format!("backup --cluster {dir}"));

    let (to, admin) = secured("");
    admin.done("quota set admin --produce 1KiB");
    let restore = format!("restore --cluster {dir}");
    let mut first = admin.spawn(&restore);
    poll("the copy starts", || admin.run("topic describe work").stderr.find("unfinished restore"));
    first.signal(Signal::INT);
    assert!(first.errors().contains("run the same command again"));
    assert_eq!(admin.json("queue list", "queue")[0]["state"], "restoring");
    assert!(!admin.done("queue schedule list work").contains("leap"));
    assert!(admin.run("topic describe first").stderr.contains("unfinished restore"));
    admin.refuses(&format!("backup --cluster {dir}-2"), "unfinished restore");
    admin.refuses("topic alter first -c headers_max=4000", "is being restored");

    // The restart discards the requests that the quota has held up.
    let to = secured_in(to.end(Signal::KILL).1, "");
    let admin = logged_in(to.shell(""));
    admin.done("quota set admin --produce 1GiB");
    // This stands for a record that the first run has stored.
    admin.produce("work -f %T:%v", large);
    let resumed = admin.run(&restore);
    assert!(resumed.code == 0 && resumed.stderr.contains("resuming"), "{resumed:?}");
    assert!(admin.done(r"consume work -o start:end -f %T:%v\n") == records, "each record is restored once");
    assert!(admin.done("queue describe work").contains("ana"));
    let export = "export --only topics,queues";
    assert_eq!(admin.run(export).stdout, from.run(export).stdout);
}

/// Regression: the schedule ran again, with the permissions of the user that had restored it.
#[test]
fn a_restore_names_a_suspended_schedule_and_does_not_start_it() {
    let (from, there) = secured("");
    there.done("topic create t -p 1");
    there.done("queue create q --topic t");
    there.done("queue schedule create q kept '0 0 1 1 *' -v tick");
    let ana = from.shell(&format!("token={}", token(&there, "ana")));
    there.done("acl allow ana all topic:* group:*");
    ana.done("queue schedule create q withdrawn '0 0 1 1 *' -v tick");
    there.done("acl deny ana all topic:t");
    let dir = from.path("backup");
    there.done(&format!("backup --cluster {dir}"));

    let (_to, admin) = secured("");
    let report = admin.done(&format!("restore --cluster {dir}"));
    assert!(report.contains("schedule withdrawn of queue q, which was suspended"), "{report}");
    let schedules = admin.json("queue schedule list q", "schedule");
    assert!(schedules.len() == 1 && schedules[0].to_string().contains("kept"), "{schedules:?}");
}

/// Regression: with `read`, a user could take the objects of another team's deleted topic, and then purge them.
#[test]
fn only_a_user_that_may_delete_a_topic_takes_its_objects_over() {
    let (broker, admin) = secured("tier_url=DIR/store tier_save_interval_ms=100");
    let create = "topic create b.pay -p 1 --tiered -c segment_ms=1";
    poll("the topic is created", || (admin.run(create).code == 0).then_some(()));
    admin.done("produce b.pay -v salary");
    poll("the record is uploaded", || {
        let topics = admin.run("tier list --output json").objects_of("topic");
        topics.into_iter().find(|topic| topic["partitions"][0]["end_offset"] == 1)
    });
    assert_eq!(admin.run("topic delete b.pay --yes").code, 0);
    admin.done("role create team-a --prefix a.");
    let roles = "ana --role operator --role reader --role team-a";
    let ana = broker.shell(&format!("token={}", token(&admin, roles)));
    ana.refuses("tier restore b.pay --as a.look", "not authorized to delete topic:b.pay");
    admin.done("acl allow ana delete topic:b.pay");
    assert_eq!(ana.run("tier restore b.pay --as a.look").code, 0);
}

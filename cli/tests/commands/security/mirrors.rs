//! A mirror logs in at its source, and works here with the permissions of its owner.

use tidelog_testkit::{memory_dir, poll};

use super::{logged_in, private, secured, secured_in, token};
use crate::mirrors::{Sources, await_end, await_problem, promote};

#[test]
fn a_mirror_needs_only_read_access_at_its_source_and_waits_while_either_side_refuses() {
    const SECRET: &str = "the-password-of-the-mirror";
    let sources = Sources::new();
    let source = secured_in(memory_dir(), "tls=optional");
    let there = logged_in(source.shell(""));
    assert_eq!(there.run_with_input("user create copier --password-stdin", SECRET).code, 0);
    for line in ["read topic:*", "describe-configs topic:*", "describe group:*"] {
        there.done(&format!("acl allow copier {line}"));
    }
    there.done("topic create t -p 1");
    there.done("queue create q --topic t");
    there.done("produce t -v one");
    private(
        sources.0.path(),
        "ca.pem",
        crate::shell::run(&format!("cluster ca --data-dir {}", source.data_dir().display())).stdout,
    );
    let file =
        format!("bootstrap = {:?}\ntls_ca_file = 'ca.pem'\nuser = 'copier'\npassword_file = 'secret'", source.address);
    private(sources.0.path(), "a.toml", file);

    let (target, admin) = secured(&sources.config());
    let owner = target.shell(&format!("token={}", token(&admin, "ops")));
    owner.refuses("mirror create a", "not authorized");
    admin.done("acl allow ops alter cluster group:*");
    private(sources.0.path(), "secret", "a-wrong-password");
    owner.refuses("mirror create a", "refuses the login");
    private(sources.0.path(), "secret", SECRET);
    owner.refuses("mirror create a", "its owner ops is not authorized to create");
    admin.done("acl allow ops create topic:*");
    admin.done("acl allow ops write topic:*");
    admin.done("acl allow ops read topic:*");
    owner.done("mirror create a");
    await_end(&admin, "t", 1);
    await_problem(&admin, "RESTING QUEUE");

    // Regression: an operator became the owner, and so stopped the copy.
    let operator = target.shell(&format!("token={}", token(&admin, "oncall --role operator")));
    operator.done("mirror alter a --rate 20MiB");
    operator.refuses("mirror alter a --groups none", "its owner oncall is not authorized to write");
    assert_eq!(admin.json("mirror list", "mirror")[0]["owner"], "ops");

    admin.done("user delete ops");
    await_problem(&admin, "more: the mirror is suspended: its owner ops was deleted");
    there.done("produce t -v two");
    assert_eq!(admin.done("consume t -o :end"), "one\n");
    admin.done("mirror alter a");
    await_end(&admin, "t", 2);
    there.done("acl deny copier read topic:t");
    await_problem(&admin, "the source's user is not authorized");
    assert!(!std::fs::read_to_string(target.path("log")).unwrap().contains(SECRET));
}

/// Regression test: they resumed with the permissions of the mirror's owner.
#[test]
fn queues_and_schedules_that_the_source_has_suspended_stay_suspended() {
    let sources = Sources::new();
    let (source, there) = secured("");
    there.done("topic create t -p 1");
    let ana = source.shell(&format!("token={}", token(&there, "ana")));
    there.done("acl allow ana all topic:* group:*");
    ana.done("queue create q --topic t");
    ana.done("queue schedule create q yearly '0 0 1 1 *' -v tick");
    there.done("acl deny ana all topic:t");
    assert_eq!(there.run_with_input("user create copier --password-stdin", "the-password-of-the-mirror").code, 0);
    there.done("acl allow copier all topic:* group:*");
    let login = "user = 'copier'\npassword = 'the-password-of-the-mirror'";
    private(sources.0.path(), "a.toml", format!("bootstrap = {:?}\n{login}", source.address));

    let (_target, admin) = secured(&sources.config());
    admin.done("mirror create a");
    promote(&admin, "--idle 0");
    assert_eq!(admin.json("queue describe q", "owner")[0]["suspension"], "its owner ana was deleted");
    assert_eq!(admin.json("queue schedule list q", "schedule")[0]["suspension"], "its owner ana was deleted");
}

/// Regression test: the mirror took the hidden queue for a deleted one, and removed it.
#[test]
fn a_queue_that_the_source_hides_stays_and_one_that_it_deletes_goes() {
    let sources = Sources::new();
    let (source, there) = secured("");
    there.done("topic create t -p 1");
    there.done("queue create hidden --topic t --dead-letter-topic none");
    there.done("queue create deleted --topic t --dead-letter-topic none");
    assert_eq!(there.run_with_input("user create copier --password-stdin", "the-password-of-the-mirror").code, 0);
    there.done("acl allow copier all topic:* group:*");
    let login = "user = 'copier'\npassword = 'the-password-of-the-mirror'";
    private(sources.0.path(), "a.toml", format!("bootstrap = {:?}\n{login}", source.address));
    let target = sources.start("b");
    target.done("mirror create a");
    await_problem(&target, "\nhidden ");
    await_problem(&target, "\ndeleted ");

    there.done("acl deny copier all group:hidden");
    assert_eq!(there.run("queue delete deleted --yes").code, 0);
    await_problem(&target, "queue hidden is no longer copied");
    let resting = || target.json("mirror describe a", "queue");
    let left = poll("the deleted queue is removed", || Some(resting()).filter(|queues| queues.len() < 2));
    assert_eq!(left[0]["queue"], "hidden");
}

/// Regression test: no command could copy a token. And a user that `apply` has created must not keep a revoked one.
#[test]
fn a_standby_lets_in_exactly_the_callers_of_its_source() {
    const SECRET: &str = "the-password-of-the-mirror";
    let sources = Sources::new();
    let source = secured_in(memory_dir(), "tls=optional");
    let there = logged_in(source.shell(""));
    assert_eq!(there.run_with_input("user create copier --password-stdin", SECRET).code, 0);
    for line in ["read topic:* topic:__amqp", "describe-configs topic:* cluster"] {
        there.done(&format!("acl allow copier {line}"));
    }
    there.done("topic create t -p 1");
    let [shop, revoked] = ["shop", "revoked"].map(|user| token(&there, user));
    there.done("acl allow shop all topic:* group:*");
    source.shell(&format!("token={shop}")).done("queue create q --topic t");
    let ca = crate::shell::run(&format!("cluster ca --data-dir {}", source.data_dir().display())).stdout;
    private(sources.0.path(), "ca.pem", ca);
    let login = format!("tls_ca_file = 'ca.pem'\nuser = 'copier'\npassword = '{SECRET}'");
    private(sources.0.path(), "a.toml", format!("bootstrap = {:?}\n{login}", source.address));

    let (target, admin) = secured(&sources.config());
    let [namesake, local] = ["shop", "local"].map(|user| token(&admin, user));
    let operator = target.shell(&format!("token={}", token(&admin, "oncall --role operator")));
    operator.refuses("mirror create a --standby", "not authorized to alter security");
    let created = admin.done("mirror create a --standby");
    for missing in ["users, passwords, tokens", "groups and queues may be missing"] {
        assert!(created.contains(&format!("loss [permission] {missing}")), "{created}");
    }
    there.done("acl allow copier describe group:*");
    there.done("acl allow copier read security");
    poll("the logins are copied", || {
        admin.run("mirror verify a").stdout.contains("source lacks: local, oncall").then_some(())
    });
    admin.refuses("consume __tidelog_image -o :end", "only brokers may read");
    there.done("user delete revoked");
    promote(&operator, "--idle 0");

    let with = |token: &str| target.shell(&format!("token={token}"));
    with(&shop).done("queue submit q -v job");
    assert_eq!(with(&shop).done("queue consume q -n 1"), "job\n");
    assert_eq!(admin.json("queue describe q", "owner")[0]["owner"], "shop");
    for refused in [revoked, namesake, local] {
        assert_ne!(with(&refused).run("topic list").code, 0);
    }
    operator.done("mirror list");
}

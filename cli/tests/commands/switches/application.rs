//! An application that uses every kind of object, in an order that its seed chooses.

use std::io::Write as _;

use fastrand::Rng;
use serde_json::json;

use super::site::Site;
use crate::mirrors::amqp::{BASIC_ACK, EMPTY_CONTENT, await_answer};
use crate::queues::amqp::send_with_token;

pub(super) const GROUPS: [&str; 2] = ["billing", "search"];
pub(super) const KEYS: [&str; 3] = ["a", "b", "c"];

/// Each has a topic of the same name.
const QUEUES: [&str; 3] = ["retries", "ordered", "strict"];
const AMQP_QUEUES: [&str; 2] = ["audit", "mails"];

pub(super) struct Application {
    random: Rng,
    /// Makes each value and each name unique.
    count: u32,
    /// The token with which it publishes; empty without logins.
    pub(super) token: String,
    /// All tokens that were ever created, with their users.
    pub(super) tokens: Vec<(String, String)>,
}

impl Application {
    pub(super) fn new(site: &Site, seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        site.run(&format!("topic create orders -p {}", random.u8(1..=3)));
        site.run("topic create events -p 1");
        site.run("topic create prices -p 1 -c cleanup_policy=compact");
        for (queue, configs) in QUEUES.into_iter().zip(["attempts_max=5", "order=key", "attempts_max=1"]) {
            site.run(&format!("topic create {queue} -p {}", random.u8(1..=2)));
            site.run(&format!("queue create {queue} --topic {queue} --backoff 1h..1h -c {configs}"));
        }
        site.run("queue schedule create retries report @yearly -v report");
        site.run("cluster config set offsets_retention_minutes=7777");
        let definitions = site.path("definitions.json");
        std::fs::write(&definitions, json!({ "queues": AMQP_QUEUES.map(|name| json!({ "name": name })) }).to_string())
            .unwrap();
        site.run(&format!("amqp import {definitions} --vhost /"));
        site.run("amqp bind amq.direct --queue audit --key a");

        let mut application = Self { random, count: 0, token: String::new(), tokens: Vec::new() };
        if site.has_logins {
            site.run("role create shop --vhost /");
            application.token = application.create_user(site, "shop", "--role shop");
        }
        application
    }

    /// Takes steps of every kind.
    pub(super) fn work(&mut self, site: &Site, steps: usize) {
        for _ in 0..steps {
            if self.random.u8(..3) == 0 { self.change_definitions(site) } else { self.use_records(site, 1) }
        }
    }

    /// Takes steps that only produce and consume.
    pub(super) fn use_records(&mut self, site: &Site, steps: usize) {
        for _ in 0..steps {
            let queue = self.pick(&QUEUES);
            let key = self.pick(&KEYS);
            let value = self.unique("v");
            let batch = format!("-k {key} -v {value}-1 -v {value}-2 -v {value}-3");
            match self.random.u8(..11) {
                0 => _ = site.run(&format!("produce orders {batch} --atomic")),
                1 => _ = site.run(&format!("produce {} -k {value} -v {value}", self.pick(&["prices", "events"]))),
                2 => {
                    _ = site.run(&format!("consume orders --group {} -o start -n 2 --exit-at-end", self.pick(&GROUPS)));
                }
                3 => _ = site.run(&format!("queue submit {queue} -v {value} --delay 24h")),
                4 => {
                    let task = site.run(&format!("queue submit {queue} -v {value} --delay 1h")).stdout;
                    site.run(&format!("queue cancel {}", task.trim()));
                }
                5 | 6 => {
                    site.run(&format!("produce {queue} {batch}"));
                    site.admin.run(&format!("queue consume {queue} -n 1 --idle-timeout 1 --exec false"));
                }
                7..=9 => {
                    site.run(&format!("produce {queue} {batch}"));
                    site.run(&format!("queue consume {queue} -n 2 --idle-timeout 1"));
                }
                _ => publish(site, &self.token, key),
            }
        }
    }

    fn change_definitions(&mut self, site: &Site) {
        let binding = format!("amq.direct --queue {} --key {}", self.pick(&AMQP_QUEUES), self.pick(&KEYS));
        let name = self.unique("n");
        let number = 100_000_000 + self.count;
        match self.random.u8(..if site.has_logins { 10 } else { 7 }) {
            0 => _ = site.run(&format!("amqp bind {binding}")),
            1 => _ = site.admin.run(&format!("amqp unbind {binding}")),
            2 => _ = site.run(&format!("amqp policy set limit ^mails$ '{}'", json!({ "max-length": number }))),
            3 => _ = site.run(&format!("topic create {name} -p 1")),
            4 => _ = site.run(&format!("topic alter orders -c retention_ms={number}")),
            5 => _ = site.run(&format!("queue alter {} -c lock_ms={}", self.pick(&QUEUES), 30_000 + self.count)),
            6 => _ = site.run("topic delete-records events/0 --before end"),
            7 => _ = self.create_user(site, &name, "--role reader"),
            8 => _ = site.admin.run(&format!("acl deny {} read topic:orders", self.further_user())),
            _ => _ = site.admin.run(&format!("user delete {}", self.further_user())),
        }
    }

    fn create_user(&mut self, site: &Site, name: &str, options: &str) -> String {
        site.run(&format!("user create {name} --no-password {options}"));
        let token = site.run(&format!("token create {name}")).stdout.trim().to_owned();
        self.tokens.push((name.to_owned(), token.clone()));
        token
    }

    /// Returns a user other than the one that publishes. It may not exist.
    fn further_user(&mut self) -> String {
        self.random.choice(&self.tokens[1..]).map_or_else(|| "nobody".to_owned(), |(user, _)| user.clone())
    }

    fn pick(&mut self, names: &[&'static str]) -> &'static str {
        names[self.random.usize(..names.len())]
    }

    fn unique(&mut self, prefix: &str) -> String {
        self.count += 1;
        format!("{prefix}{}", self.count)
    }
}

/// Publishes a message through AMQP with a key of one letter, and waits for its confirm.
pub(super) fn publish(site: &Site, token: &str, key: &str) {
    let arguments = [b"\0\0\x0aamq.direct\x01", key.as_bytes(), b"\0"].concat();
    let confirm_select = (85, 10, &b"\0"[..]);
    let mut connection = send_with_token(site.address(), token, &[confirm_select, (60, 40, &arguments)]);
    connection.write_all(EMPTY_CONTENT).unwrap();
    await_answer(connection, &BASIC_ACK);
}

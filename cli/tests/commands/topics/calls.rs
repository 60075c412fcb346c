//! Commands on topics that are wide, grow or vanish.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use tidelog_testkit::{free_addresses, poll};

use crate::broker::Broker;
use crate::shell::Shell;

/// Forwards what a client sends over HTTP/2, and counts its calls. Each starts with a HEADERS frame.
fn forward(mut client: TcpStream, mut broker: &TcpStream, calls: &AtomicUsize) -> io::Result<()> {
    const PREFACE_BYTES: u64 = 24;
    const HEADERS: u8 = 1;
    io::copy(&mut (&client).take(PREFACE_BYTES), &mut broker)?;
    loop {
        let mut head = [0; 9];
        client.read_exact(&mut head)?;
        calls.fetch_add(usize::from(head[3] == HEADERS), Ordering::Relaxed);
        broker.write_all(&head)?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        io::copy(&mut (&client).take(length.into()), &mut broker)?;
    }
}

fn relay(listener: &TcpListener, target: &str, calls: &Arc<AtomicUsize>) {
    for client in listener.incoming().flatten() {
        let Ok(broker) = TcpStream::connect(target) else { continue };
        let [mut to_client, mut from_broker] = [&client, &broker].map(|stream| {
            stream.set_nodelay(true).unwrap();
            stream.try_clone().unwrap()
        });
        thread::spawn(move || io::copy(&mut from_broker, &mut to_client));
        let calls = Arc::clone(calls);
        thread::spawn(move || forward(client, &broker, &calls).or_else(|_| broker.shutdown(Shutdown::Both)));
    }
}

/// Starts a broker, and returns it with a shell whose calls are counted.
fn counting() -> (Broker, Shell, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let public = listener.local_addr().unwrap().to_string();
    let [hidden] = free_addresses();
    let configs = format!("listen={hidden} advertise={public}");
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    thread::spawn(move || relay(&listener, &hidden, &counted));
    (Broker::with(&configs), Shell::at(&public), calls)
}

#[test]
fn commands_make_fewer_calls_than_there_are_groups_or_queues() {
    const COUNT: usize = 30;
    let (broker, shell, calls) = counting();
    shell.done("topic create t");
    shell.done("topic create jobs");
    shell.produce("t", "x\n");
    let mut file = String::new();
    for number in 0..COUNT {
        shell.done(&format!("group seek g{number} --topics t --to start"));
        file += &format!("[queues.q{number}]\ntopic = 'jobs'\ndead_letter_topic = 'none'\n");
    }
    shell.done(&format!("apply {}", broker.file("queues.toml", file)));
    shell.produce("jobs", "x\n");
    poll("the queues have started", || {
        (shell.run("queue list").stdout.matches("active").count() == COUNT).then_some(())
    });
    for (line, word, count) in [
        ("queue list", "active", COUNT),
        ("export", "[queues.", COUNT),
        ("topic delete-records t/0 --before end --dry-run", "1 unread record", COUNT),
        ("topic delete-records jobs/0 --before end --dry-run", "of its backlog", COUNT),
        (&format!("backup t {}", broker.path("saved")), "1 record", 1),
    ] {
        calls.store(0, Ordering::Relaxed);
        let output = shell.done(line);
        assert_eq!(output.matches(word).count(), count, "{output}");
        assert!(calls.load(Ordering::Relaxed) < COUNT, "{line}: {calls:?} calls");
    }
}

/// Regression: commands made up to five calls for each partition.
#[test]
fn commands_make_fewer_calls_than_a_topic_has_partitions() {
    const PARTITIONS: usize = 66;
    let (broker, shell, calls) = counting();
    shell.done(&format!("topic create t -p {PARTITIONS}"));
    shell.produce("t --partitioner round-robin", "x\n".repeat(PARTITIONS));
    shell.done("consume t -g warm-up -o start -n 1");
    for line in [
        "consume t -o :end",
        "consume t -o -1:end",
        "consume t -o @-1h:end",
        "consume t --last 10",
        "group seek g --topics t --to start",
        "group describe g",
        "group delete g --dry-run",
        "topic alter t -c retention_ms=1000 --dry-run",
        &format!("backup t {}", broker.path("saved")),
    ] {
        calls.store(0, Ordering::Relaxed);
        shell.done(line);
        assert!((1..PARTITIONS).contains(&calls.load(Ordering::Relaxed)), "{line}: {calls:?} calls");
    }
}

#[test]
fn a_tail_follows_added_partitions_and_says_that_its_topic_is_gone() {
    let broker = Broker::start();
    broker.done("topic create t");
    broker.produce("t", "first\n");
    let mut tail = broker.spawn("consume t -o start");
    let mut records = BufReader::new(tail.0.stdout.take().unwrap()).lines();
    let mut notes = BufReader::new(tail.0.stderr.take().unwrap()).lines();
    let steps = thread::spawn(move || {
        assert_eq!(records.next().unwrap().unwrap(), "first");
        broker.done("topic add-partitions t 2");
        broker.produce("t -p 1", "second\n");
        assert_eq!(records.next().unwrap().unwrap(), "second");
        broker.done("topic delete t");
        assert!(
            notes.any(|line| line.unwrap().starts_with("note: assigned topic unavailable, waiting for it; topic: t;"))
        );
    });
    poll("the records and the note", || steps.is_finished().then_some(()));
    steps.join().unwrap();
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_list_of_queues_is_complete_across_pages() {
    // With their filters, they need more than the 4 MiB of a page.
    const COUNT: usize = 950;
    let broker = Broker::start();
    broker.done("topic create t");
    let queue = format!("topic = 't'\ndead_letter_topic = 'none'\nconfigs.filter = 'key == \"{}\"'", "k".repeat(4000));
    let tables: Vec<_> = (0..COUNT).map(|number| format!("[queues.q{number:0>200}]\n{queue}\n")).collect();
    broker.done(&format!("apply {}", broker.file("queues.toml", tables.concat())));
    assert_eq!(broker.run("queue list --output json").objects_of("queue").len(), COUNT);
}

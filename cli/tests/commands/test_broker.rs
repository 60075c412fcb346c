//! `serve --dev`: an open broker for tests, which works behind a mapped port.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use rustix::process::Signal;
use tidelog_testkit::{memory_dir, poll};

use crate::broker::{Broker, serve};
use crate::http::{ask, get};
use crate::shell::{Run, Shell};

/// Forwards a new port to `target`, as a container engine does. Returns the address of that port.
fn map_port(target: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = target.to_owned();
    let address = listener.local_addr().unwrap().to_string();
    let forward = |mut from: TcpStream, mut to: TcpStream| {
        thread::spawn(move || {
            io::copy(&mut from, &mut to).ok();
            to.shutdown(Shutdown::Write).ok();
        });
    };
    thread::spawn(move || {
        for outer in listener.incoming().flatten() {
            let Ok(inner) = TcpStream::connect(&target) else { return };
            forward(outer.try_clone().unwrap(), inner.try_clone().unwrap());
            forward(inner, outer);
        }
    });
    address
}

/// Returns the address of the only broker in Kafka's `Metadata`, version 0.
fn address_for_kafka(address: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(b"\0\0\0\x0e\0\x03\0\0\0\0\0\x01\0\0\0\0\0\0").unwrap();
    // The size, the correlation ID, the number of brokers, the broker's ID, and the length of its host.
    let mut head = [0; 18];
    stream.read_exact(&mut head).unwrap();
    let (mut host, mut port) = (vec![0; head[17].into()], [0; 4]);
    stream.read_exact(&mut host).unwrap();
    stream.read_exact(&mut port).unwrap();
    format!("{}:{}", String::from_utf8(host).unwrap(), u32::from_be_bytes(port))
}

#[test]
fn clients_of_a_mapped_port_are_told_its_address() {
    // No client reaches the advertised address, as with that of a container on a Mac.
    let broker = Broker::with("dev=true advertise=container.invalid:7420");
    let mapped = map_port(&broker.address);

    let shell = Shell::at(&mapped);
    shell.run("produce orders --value first");
    assert_eq!(shell.done("consume orders -o start -n 1 --group billing"), "first\n");
    let (status, page) = get(&broker.http_address, "/topics/orders", "localhost");
    assert!(status == 200 && !page.contains("cannot be reached"), "{page}");

    assert_eq!(address_for_kafka(&mapped), "container.invalid:7420");
    assert_eq!(get(&mapped, "/health/ready", &mapped).0, 200);
    assert_eq!(address_for_kafka(&mapped), mapped);

    let of_a_page = "GET /health/ready HTTP/1.1\r\nhost: localhost:1\r\nsec-fetch-site: cross-site";
    assert_eq!(ask(&mapped, of_a_page, "").0, 403);
    assert_eq!(get(&mapped, "/health/ready", "rebound.example:7420").0, 403);
    assert_eq!(get(&mapped, "/health/ready", "localhost").0, 400);
    assert_eq!(address_for_kafka(&mapped), mapped);
}

#[test]
fn no_request_changes_the_address_of_an_ordinary_broker() {
    let broker = Broker::start();
    assert_eq!(get(&broker.address, "/health/ready", "localhost:1").0, 400);
    assert_eq!(address_for_kafka(&broker.address), broker.address);
}

/// Regression: no variable could start the image without a mounted password.
#[test]
fn a_missing_password_opens_only_a_broker_with_dev() {
    let dir = memory_dir();
    let password = dir.path().join("admin.password");
    let image = format!("admin_password_file={}", password.display());
    let refused = Run::of(&mut serve(&dir.path().join("data"), &image));
    assert!(refused.code != 0 && refused.stderr.contains("start with --dev or TIDELOG_DEV=true"), "{refused:?}");

    let open = Broker::with(&format!("{image} dev=true"));
    poll("the broker says that it is open", || {
        let health = open.run("cluster health");
        format!("{}{}", health.stdout, health.stderr).contains("--dev leaves this broker open").then_some(())
    });

    Shell::default().done(&format!("cluster secret create --out {}", password.display()));
    let secured = Broker::with(&format!("{image} dev=true"));
    assert!(secured.run("topic list").stderr.contains("requires authentication"));
}

#[test]
fn without_a_data_directory_nothing_is_left_behind() {
    let dir = memory_dir();
    let mut command =
        Shell::with("log=off").command("serve --dev --listen 127.0.0.1:0 --http 127.0.0.1:0 --output json");
    command.env("TMPDIR", dir.path());
    let broker = Broker::start_by(command, dir);
    assert_eq!(fs::read_dir(broker.dir.path()).unwrap().count(), 1);
    let (code, dir) = broker.end(Signal::TERM);
    assert_eq!((code, fs::read_dir(dir.path()).unwrap().count()), (0, 0));
}

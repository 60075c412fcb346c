//! Certificates and JWTs that OpenSSL has signed, and HTTPS servers that it runs.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use rustix::process::Signal;
use serde_json::{Value, json};
use tidelog_testkit::{Process, free_addresses, lacks_tool, memory_dir, poll};

use super::{logged_in, private, secured_in};
use crate::broker::{Broker, serve};
use crate::shell::{Run, Shell};

const EC: &str = "ec -pkeyopt ec_paramgen_curve:P-256";

fn lacks_openssl() -> bool {
    lacks_tool("openssl", &["version"])
}

fn sh(dir: &Path, line: &str) -> Vec<u8> {
    let output = Command::new("sh").args(["-ec", &format!("umask 077; {line}")]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Writes `NAME.pem` and `NAME.key`, signed by the authority `CA.pem`, which is created if it is missing.
fn issue(dir: &Path, (ca, name): (&str, &str), key: &str, names: &str) {
    let request = |name, key| format!("openssl req -newkey {key} -nodes -subj /CN={name} -keyout {name}.key");
    sh(dir, &format!("[ -e {ca}.pem ] || {} -x509 -days 9 -out {ca}.pem", request(ca, EC)));
    let sign = format!("openssl x509 -req -days 9 -CA {ca}.pem -CAkey {ca}.key -extfile names -out {name}.pem");
    sh(dir, &format!("echo subjectAltName={names} > names; {} | {sign}", request(name, key)));
}

#[test]
fn certificates_are_replaced_while_a_client_produces() {
    if lacks_openssl() {
        return;
    }
    let dir = memory_dir();
    issue(dir.path(), ("old", "broker"), "rsa:2048", "IP:127.0.0.1");
    let configs = "tls=required tls_cert_file=DIR/broker.pem tls_key_file=DIR/broker.key alert_after_ms=1000";
    let broker = secured_in(dir, configs);
    let (dir, trusting) = (broker.dir.path(), |ca: &str| broker.shell(&format!("ca_file={}", broker.path(ca))));
    let old = logged_in(trusting("old.pem"));
    old.done("topic create orders -p 1");
    poll("the near expiry is an alert", || old.done("alert list").contains("8 days left").then_some(()));
    broker.refuses("topic list", "requires TLS");
    let mut producer = Process::spawn(old.command("produce orders").stdin(Stdio::piped()).stdout(Stdio::null()));
    let mut input = producer.0.stdin.take().unwrap();
    writeln!(input, "before").unwrap();
    old.done("consume orders -o start -n 1");

    sh(dir, "echo broken > broker.pem");
    broker.signal(Signal::HUP);
    poll("the reload fails", || sh(dir, "grep 'failed to reload' log || true").first().map(drop));
    old.done("topic list");
    issue(dir, ("new", "broker"), EC, "IP:127.0.0.1");
    broker.signal(Signal::HUP);
    let new = trusting("new.pem");
    poll("the new certificate is served", || (new.run("topic list").code == 0).then_some(()));
    old.refuses("topic list", "certificate");
    writeln!(input, "after").unwrap();
    drop(input);
    assert_eq!((producer.wait(), new.done("consume orders -o :end").as_str()), (0, "before\nafter\n"));

    let get =
        format!("printf 'GET /login HTTP/1.0\\r\\n\\r\\n' | openssl s_client -quiet -connect {}", broker.http_address);
    for version in ["-tls1_2", "-tls1_3"] {
        assert!(sh(dir, &format!("{get} {version} -CAfile new.pem -verify_return_error")).starts_with(b"HTTP/1.0 200"));
    }
    assert_eq!(crate::http::get(&broker.http_address, "/login", "localhost").0, 403);
    assert_eq!(crate::http::get(&broker.http_address, "/health/ready", "localhost").0, 200);
}

#[test]
fn a_client_certificate_identifies_the_user_with_its_name() {
    if lacks_openssl() {
        return;
    }
    let dir = memory_dir();
    issue(dir.path(), ("clients", "billing"), EC, "DNS:Billing.example.org");
    issue(dir.path(), ("strangers", "forged"), EC, "DNS:billing.example.org");
    let broker = secured_in(dir, "tls=required tls_client_ca_file=DIR/clients.pem");
    let ca = broker.file("ca.pem", crate::shell::run(&format!("cluster ca --data-dir {}", broker.path("data"))).stdout);
    let admin = logged_in(broker.shell(&format!("ca_file={ca}")));
    let whoami = |name: &str| {
        let file = broker.path(name);
        broker.run(&format!("whoami --ca-file {ca} --cert-file {file}.pem --key-file {file}.key"))
    };
    admin.done("user create billing --no-password");
    whoami("billing")
        .is_refused("no user has a name of the client certificate (dns:billing.example.org, subject:CN=billing)");
    admin.done("user alter billing --add-certificate DNS:billing.example.org");
    assert!(whoami("billing").stdout.starts_with("logged in as billing (no roles) by certificate"));
    whoami("forged").is_refused("its authority is not in tls_client_ca_file");
    admin.done("user alter billing --remove-certificate dns:billing.example.org");
    whoami("billing")
        .is_refused("no user has a name of the client certificate (dns:billing.example.org, subject:CN=billing)");

    // A dry run refused such clients.
    admin.done("cluster require-login --off");
    admin.done("cluster require-login --dry-run");
    for (name, lacks) in [("billing", "dns:billing.example.org"), ("forged", "tls_client_ca_file")] {
        assert!(whoami(name).stdout.starts_with("not logged in") && admin.done("cluster logins").contains(lacks));
    }
}

#[test]
fn a_client_certificate_identifies_the_user_with_its_subject() {
    if lacks_openssl() {
        return;
    }
    let dir = memory_dir();
    issue(dir.path(), ("clients", "app"), EC, "DNS:unused");
    let request = "openssl req -new -key app.key -utf8 -subj '/O=Müller, Inc./OU=shop/CN=billing/emailAddress=a@b'";
    let sign = "openssl x509 -req -days 9 -CA clients.pem -CAkey clients.key -extfile usage -out app.pem";
    sh(dir.path(), &format!("echo extendedKeyUsage=clientAuth > usage; {request} | {sign}"));
    let printed =
        String::from_utf8(sh(dir.path(), "openssl x509 -in app.pem -noout -subject -nameopt RFC2253")).unwrap();
    let broker = secured_in(dir, "tls=optional tls_client_ca_file=DIR/clients.pem");
    let ca = broker.file("ca.pem", crate::shell::run(&format!("cluster ca --data-dir {}", broker.path("data"))).stdout);
    let (admin, file) = (logged_in(broker.shell("")), broker.path("app"));
    let whoami = || broker.run(&format!("whoami --ca-file {ca} --cert-file {file}.pem --key-file {file}.key"));
    let as_in_kafka = r"1.2.840.113549.1.9.1=#1603614062,CN=billing,OU=shop,O=Müller\, Inc.";
    admin.done("user create billing --no-password");
    admin.done("user alter billing --add-certificate subject:CN=billing,OU=shop");
    whoami().is_refused(&format!("(subject:{as_in_kafka})"));
    admin.done(&format!("user alter billing --add-certificate '{}'", printed.trim().strip_prefix("subject=").unwrap()));
    assert!(whoami().stdout.starts_with("logged in as billing (no roles) by certificate"));
    admin.done(&format!("user alter billing --remove-certificate 'User:{as_in_kafka}'"));
    whoami().is_refused("no user has a name");
    admin.refuses("user alter billing --add-certificate subject:billing", "distinguished name");
}

#[test]
fn the_broker_s_own_certificate_covers_its_extra_listeners() {
    let [address] = free_addresses();
    let outside = address.replace("127.0.0.1", "127.0.0.2");
    let broker = secured_in(memory_dir(), &format!("tls=required extra_listen=outside={outside}"));
    let ca = broker.file("ca.pem", crate::shell::run(&format!("cluster ca --data-dir {}", broker.path("data"))).stdout);
    let admin = logged_in(Shell::with(&format!("bootstrap={outside} ca_file={ca}")).in_home(broker.dir.path()));
    admin.done("topic create orders -p 1");
    admin.done("produce orders --value hello");
    assert_eq!(admin.done("consume orders --group billing -o start -n 1"), "hello\n");
    let described = admin.done("cluster members");
    assert!(described.contains(&outside) && !described.contains(&broker.address), "{described}");
}

/// Open connections outlived the removal of their authority, and clients never read their renewed files.
#[test]
fn a_client_is_served_only_while_its_current_certificate_is_trusted() {
    if lacks_openssl() {
        return;
    }
    let dir = memory_dir();
    issue(dir.path(), ("clients", "billing"), EC, "DNS:billing");
    issue(dir.path(), ("next", "renewed"), EC, "DNS:billing");
    let broker = secured_in(dir, "tls=optional tls_client_ca_file=DIR/clients.pem");
    let (dir, admin) = (broker.dir.path(), logged_in(broker.shell("")));
    let ca = broker.file("ca.pem", crate::shell::run(&format!("cluster ca --data-dir {}", broker.path("data"))).stdout);
    admin.done("user create billing --no-password --role writer");
    admin.done("user alter billing --add-certificate dns:billing");
    admin.done("topic create orders -p 1");
    let file = broker.path("billing");
    let billing = broker.shell(&format!("ca_file={ca} cert_file={file}.pem key_file={file}.key"));
    let mut producer = Process::spawn(billing.command("produce orders").stdin(Stdio::piped()).stdout(Stdio::null()));
    let mut input = producer.0.stdin.take().unwrap();
    writeln!(input, "before").unwrap();
    admin.done("consume orders -o start -n 1");

    // A client reads its files at most once a second.
    sh(dir, "cp renewed.pem billing.pem; cp renewed.key billing.key; cp next.pem clients.pem; sleep 1");
    broker.signal(Signal::HUP);
    poll("the connection is closed", || sh(dir, "grep 'no longer trusted' log || true").first().map(drop));
    writeln!(input, "after").unwrap();
    drop(input);
    assert_eq!((producer.wait(), admin.done("consume orders -o :end").as_str()), (0, "before\nafter\n"));
}

/// Only the first certificate of the broker's chain counted.
#[test]
fn the_alert_names_the_certificate_that_expires_first() {
    if lacks_openssl() {
        return;
    }
    for (file, expected) in
        [("broker", "certificate 2 in tls_cert_file"), ("ca", "certificate 2 in tls_client_ca_file")]
    {
        let dir = memory_dir();
        issue(dir.path(), ("ca", "broker"), EC, "IP:127.0.0.1");
        sh(dir.path(), &format!("openssl req -x509 -key ca.key -subj /CN=short -days 3 >> {file}.pem"));
        let files = "tls_cert_file=DIR/broker.pem tls_key_file=DIR/broker.key tls_client_ca_file=DIR/ca.pem";
        let broker = secured_in(dir, &format!("tls=optional {files}"));
        let admin = logged_in(broker.shell(""));
        poll(expected, || admin.done("alert list").contains(&format!("{expected} has 2 days left")).then_some(()));
    }
}

#[test]
fn config_check_reads_the_files_that_a_start_reads() {
    if lacks_openssl() {
        return;
    }
    let dir = memory_dir();
    issue(dir.path(), ("ca", "good"), EC, "IP:127.0.0.1");
    issue(dir.path(), ("ca", "large"), &EC.replace("256", "521"), "IP:127.0.0.1");
    // OpenSSL has `-x509v1` since 3.2. Before that, a certificate without extensions has version 1.
    let request = "openssl req -new -key good.key -subj /CN=old";
    sh(
        dir.path(),
        &format!(
            "{request} -x509v1 -config /dev/null -out v1.pem || {request} | openssl x509 -req -key good.key -out v1.pem"
        ),
    );
    let check = |configs: &str| {
        let configs = format!("data_dir=DIR/data tls=required {configs}").replace("DIR", dir.path().to_str().unwrap());
        Shell::with(&configs).run("config check")
    };
    assert_eq!(check("tls_cert_file=DIR/good.pem tls_key_file=DIR/good.key").code, 0);
    for (configs, message) in [
        ("tls_cert_file=DIR/good.pem tls_key_file=DIR/ca.key", "not the key of the first certificate"),
        ("tls_cert_file=DIR/large.pem tls_key_file=DIR/large.key", "the key must be ECDSA with P-256"),
        ("tls_cert_file=DIR/v1.pem tls_key_file=DIR/good.key", "is not X.509 version 3"),
        ("tls_client_ca_file=DIR/names", "no certificate found"),
        ("jwt_issuer=me jwt_audience=a jwt_keys=DIR/names", "jwt_keys: not JSON"),
        ("cluster_secret_file=DIR/names", "at least 32 characters"),
        ("admin_password_file=DIR/missing", "missing"),
        ("join=127.0.0.1:1 join_token_file=DIR/names", "cluster join-token"),
    ] {
        check(configs).is_refused(message);
    }
    assert!(!dir.path().join("data").exists());
}

/// Signs claims with `rsa.key` or `ec.key`.
fn jwt(dir: &Path, key: &str, claims: &Value) -> String {
    let header = json!({ "alg": if key == "rsa" { "RS256" } else { "ES256" }, "kid": key });
    let signed = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()));
    let mut signature = sh(dir, &format!("printf %s {signed} | openssl dgst -sha256 -sign {key}.key"));
    if key == "ec" {
        // OpenSSL writes a DER sequence of two integers. A JWT has 32 bytes for each.
        let (r, s) = signature[4..].split_at(signature[3].into());
        let fixed = |number: &[u8]| [&[0; 32], number].concat().split_off(number.len());
        signature = [fixed(r), fixed(&s[2..])].concat();
    }
    format!("{signed}.{}", BASE64.encode(signature))
}

#[test]
fn jwts_are_checked_with_keys_from_an_https_address() {
    if lacks_openssl() {
        return;
    }
    let (dir, [issuer]) = (memory_dir(), free_addresses());
    let path = &dir.path().to_owned();
    issue(path, ("ca", "rsa"), "rsa:2048", "IP:127.0.0.1");
    issue(path, ("ca", "ec"), EC, "IP:127.0.0.1");
    let public = |key| sh(path, &format!("openssl pkey -in {key}.key -pubout -outform DER"));
    let (rsa, ec) = (public("rsa"), public("ec"));
    let [n, x, y] = [&rsa[33..289], &ec[27..59], &ec[59..]].map(|number| BASE64.encode(number));
    let keys = [
        json!({ "kty": "RSA", "kid": "rsa", "n": n, "e": "AQAB" }),
        json!({ "kty": "EC", "kid": "ec", "crv": "P-256", "x": x, "y": y }),
    ];
    private(path, "keys", json!({ "keys": keys }).to_string());
    let mut server = Command::new("openssl");
    server.args(["s_server", "-quiet", "-WWW", "-cert", "ec.pem", "-key", "ec.key", "-accept", &issuer]);
    let _server = Process::spawn(server.current_dir(path).stdout(Stdio::null()).stderr(Stdio::piped()));
    poll("the issuer listens", || std::net::TcpStream::connect(&issuer).ok());
    let password = private(path, "password", super::PASSWORD);
    let configs = format!("jwt_issuer=me jwt_audience=tidelog jwt_keys=https://{issuer}/keys jwt_roles_claim=roles");
    let mut command = serve(&path.join("data"), &format!("admin_password_file={password} {configs}"));
    command.env("SSL_CERT_FILE", path.join("ca.pem"));
    let broker = Broker::start_by(command, dir);

    let whoami = |token: &str| -> Run { broker.shell(&format!("token={token}")).run("whoami") };
    let claims =
        |roles| json!({ "iss": "me", "aud": "tidelog", "exp": 9_999_999_999_u64, "sub": "ana", "roles": [roles] });
    for key in ["rsa", "ec"] {
        let (valid, admin) = (jwt(path, key, &claims("reader")), jwt(path, key, &claims("admin")));
        let run = whoami(&valid);
        assert!(run.stdout.starts_with("logged in as ana (roles: reader) by jwt"), "{run:?}");
        let forged = format!("{}.{}", admin.rsplit_once('.').unwrap().0, valid.rsplit_once('.').unwrap().1);
        whoami(&forged).is_refused("invalid");
        whoami(&jwt(path, key, &claims("offline_access"))).is_refused("gives no access");
    }
}

#[test]
fn keys_are_fetched_through_the_proxy_that_the_environment_names() {
    if lacks_openssl() {
        return;
    }
    // The first byte is that of `CONNECT`, of SOCKS 5, or of a TLS handshake without a proxy.
    for (scheme, exempt, first_byte) in [("http", "", b'C'), ("socks5", "", 5), ("http", "*", 22)] {
        // One listener stands for the proxy and the issuer. Requests to 127.0.0.1 never take a proxy.
        let listener = std::net::TcpListener::bind("127.0.0.2:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let dir = memory_dir();
        issue(dir.path(), ("ca", "ec"), EC, "IP:127.0.0.2");
        let password = private(dir.path(), "password", super::PASSWORD);
        let configs =
            format!("jwt_issuer=me jwt_audience=tidelog jwt_keys=https://{address}/keys jwt_roles_claim=roles");
        let mut command = serve(&dir.path().join("data"), &format!("admin_password_file={password} {configs}"));
        command.env("HTTPS_PROXY", format!("{scheme}://{address}")).env("NO_PROXY", exempt).env_remove("no_proxy");
        let _broker = Process::spawn(command.env("SSL_CERT_FILE", dir.path().join("ca.pem")).stdout(Stdio::null()));

        let (mut stream, _) = poll("the broker connects", || listener.accept().ok());
        let mut received = [0];
        stream.read_exact(&mut received).unwrap();
        assert_eq!(received, [first_byte], "{scheme} {exempt}");
    }
}

/// Starts a broker that accepts the JWTs of `ec.key`, and returns it with the shell of its admin.
fn with_issuer() -> (Broker, Shell) {
    let dir = memory_dir();
    issue(dir.path(), ("ca", "ec"), EC, "IP:127.0.0.1");
    let public = sh(dir.path(), "openssl pkey -in ec.key -pubout -outform DER");
    let [x, y] = [&public[27..59], &public[59..]].map(|number| BASE64.encode(number));
    let key = json!({ "kty": "EC", "kid": "ec", "crv": "P-256", "x": x, "y": y });
    private(dir.path(), "keys", json!({ "keys": [key] }).to_string());
    let broker = secured_in(dir, "jwt_issuer=me jwt_audience=tidelog jwt_keys=DIR/keys jwt_roles_claim=roles log=info");
    let admin = logged_in(broker.shell(""));
    (broker, admin)
}

fn bearer(broker: &Broker, subject: &str, roles: &Value) -> Shell {
    let claims = json!({ "iss": "me", "aud": "tidelog", "exp": 9_999_999_999_u64, "sub": subject, "roles": roles });
    broker.shell(&format!("token={}", jwt(broker.dir.path(), "ec", &claims)))
}

#[test]
fn each_issuer_has_its_own_keys_subjects_and_roles() {
    if lacks_openssl() {
        return;
    }
    let dir = memory_dir();
    for name in ["first", "ci"] {
        let path = &dir.path().join(name);
        std::fs::create_dir(path).unwrap();
        issue(path, ("ca", "ec"), EC, "IP:127.0.0.1");
        let public = sh(path, "openssl pkey -in ec.key -pubout -outform DER");
        let [x, y] = [&public[27..59], &public[59..]].map(|number| BASE64.encode(number));
        let key = json!({ "kty": "EC", "kid": "ec", "crv": "P-256", "x": x, "y": y });
        private(path, "keys", json!({ "keys": [key] }).to_string());
    }
    let ci = "{ci={issuer='ci',audience='tidelog',keys='DIR/ci/keys',roles_claim='roles',roles={deploy='writer'}}}";
    let broker =
        secured_in(dir, &format!("jwt_issuer=me jwt_audience=tidelog jwt_keys=DIR/first/keys jwt_issuers={ci}"));
    let whoami = |signer: &str, issuer: &str, subject: &str, roles: &[&str]| {
        let claims =
            json!({ "iss": issuer, "aud": "tidelog", "exp": 9_999_999_999_u64, "sub": subject, "roles": roles });
        broker.shell(&format!("token={}", jwt(&broker.dir.path().join(signer), "ec", &claims))).run("whoami")
    };
    let admin = logged_in(broker.shell(""));
    for (user, subject) in [("ana", "42"), ("build", "ci:42")] {
        admin.done(&format!("user create {user} --no-password"));
        admin.done(&format!("user alter {user} --add-jwt {subject}"));
    }
    assert!(whoami("first", "me", "42", &[]).stdout.starts_with("logged in as ana (no roles)"));
    assert!(whoami("ci", "ci", "42", &["deploy", "admin"]).stdout.starts_with("logged in as build (roles: writer)"));
    whoami("ci", "ci", "7", &["admin"]).is_refused("gives no access");
    for (signer, issuer, subject) in [("ci", "me", "42"), ("first", "ci", "42"), ("first", "me", "ci:42")] {
        whoami(signer, issuer, subject, &[]).is_refused("invalid");
    }

    private(broker.dir.path(), "ci/keys", "broken");
    broker.signal(Signal::HUP);
    let is_shown = || admin.run("cluster health").stdout.contains("jwt_issuers.ci.keys cannot");
    poll("the failure names its issuer", || is_shown().then_some(()));
}

/// The issuer's user `admin` was the cluster's admin.
#[test]
fn a_jwt_stands_for_a_stored_user_only_if_its_subject_is_linked() {
    if lacks_openssl() {
        return;
    }
    let (broker, admin) = with_issuer();
    admin.done("user create billing --role writer --no-password");
    for (subject, roles) in [("admin", json!([])), ("admin", json!(["reader"])), ("billing", json!([]))] {
        bearer(&broker, subject, &roles).refuses("whoami", "--add-jwt");
    }
    let subject = "system:serviceaccount:shop:billing";
    let billing = bearer(&broker, subject, &Value::Null);
    billing.refuses("whoami", "--add-jwt");
    sh(broker.dir.path(), &format!("grep -q '{subject}.* is linked to no user' log"));
    admin.done(&format!("user alter billing --add-jwt {subject}"));
    assert!(billing.done("whoami").starts_with("logged in as billing (roles: writer) by jwt"));
    let listed = admin.json("user list", "user").remove(1);
    assert_eq!((&listed["jwt_subjects"], &listed["certificate_names"]), (&json!([subject]), &json!([])));
    admin.refuses(&format!("user alter admin --add-jwt {subject}"), "identifies user billing");
    admin.done("user alter billing --disable");
    bearer(&broker, subject, &json!(["reader"])).refuses("whoami", "invalid");
    admin.done(&format!("user alter billing --enable --remove-jwt {subject}"));
    billing.refuses("whoami", "--add-jwt");
}

#[test]
fn a_stream_ends_when_the_issuer_withdraws_its_key() {
    if lacks_openssl() {
        return;
    }
    let (broker, admin) = with_issuer();
    admin.done("topic create orders -p 1");
    admin.done("produce orders --value first");
    let mut command = bearer(&broker, "ana", &json!("reader")).command("consume orders -o start");
    let mut consumer = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::null()));
    let mut output = consumer.0.stdout.take().unwrap();
    output.read_exact(&mut [0; 6]).unwrap();
    let public = sh(broker.dir.path(), "openssl pkey -in ca.key -pubout -outform DER");
    let [x, y] = [&public[27..59], &public[59..]].map(|number| BASE64.encode(number));
    let key = json!({ "kty": "EC", "kid": "ec", "crv": "P-256", "x": x, "y": y });
    private(broker.dir.path(), "keys", json!({ "keys": [key] }).to_string());
    broker.signal(Signal::HUP);
    let refusal = "grep 'call=.Fetch.*JWT is invalid' log || true";
    poll("the consumer must authenticate again", || sh(broker.dir.path(), refusal).first().map(drop));

    private(broker.dir.path(), "keys", "broken");
    broker.signal(Signal::HUP);
    poll("the failure is shown", || admin.run("cluster health").stdout.contains("jwt_keys cannot").then_some(()));
}

/// Only subjects that were valid names of users were accepted, and only lists of plain roles.
#[test]
fn subjects_and_roles_of_common_issuers_are_accepted() {
    if lacks_openssl() {
        return;
    }
    let (broker, admin) = with_issuer();
    for (subject, roles) in [("auth0|65a1", json!(["reader"])), ("-Ab_C", json!("reader")), ("ana", json!(["/reader"]))]
    {
        assert!(bearer(&broker, subject, &roles).done("whoami").contains("(roles: reader)"), "{subject}");
    }

    // A queue of such a caller uses the roles of the JWT, and follows a later link.
    admin.done("role create team-a --prefix a.");
    admin.done("topic create a.orders -p 1");
    bearer(&broker, "auth0|65a1", &json!("team-a")).done("queue create a.jobs --topic a.orders");
    let suspension = || admin.json("queue describe a.jobs", "owner")[0]["suspension"].clone();
    assert_eq!(suspension(), Value::Null);
    admin.done("user create left --no-password");
    admin.done("user alter left --disable --add-jwt auth0|65a1");
    assert_eq!(suspension(), "its owner left is disabled");
}

/// A queue kept the roles of a JWT whose subject no longer stood for its owner.
#[test]
fn a_queue_has_the_roles_of_a_linked_subject_only_while_the_link_lasts() {
    if lacks_openssl() {
        return;
    }
    let (broker, admin) = with_issuer();
    admin.done("role create team-a --prefix a.");
    admin.done("topic create a.orders -p 1");
    admin.done("user create billing --no-password");
    admin.done("user create other --no-password");
    admin.done("user alter billing --add-jwt a|1");
    bearer(&broker, "a|1", &json!("team-a")).done("queue create a.jobs --topic a.orders");
    let suspension = || admin.json("queue describe a.jobs", "owner")[0]["suspension"].clone();
    assert_eq!(suspension(), Value::Null);
    for change in ["billing --remove-jwt a|1", "other --add-jwt a|1"] {
        admin.done(&format!("user alter {change}"));
        assert_eq!(suspension(), "its owner billing is not authorized to read topic:a.orders", "{change}");
    }
    admin.done("user alter billing --add-role team-a");
    assert_eq!(suspension(), Value::Null);
}

/// SIGHUP killed a broker without TLS, and systemd left it down.
#[test]
fn a_broker_with_nothing_to_reload_survives_sighup() {
    let broker = secured_in(memory_dir(), "log=info");
    broker.signal(Signal::HUP);
    poll("the signal is logged", || sh(broker.dir.path(), "grep 'nothing to reload' log || true").first().map(drop));
    assert_eq!(broker.end(Signal::TERM).0, 0);
}

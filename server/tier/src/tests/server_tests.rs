//! The S3 store over real connections on loopback, mostly to MinIO.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use tidelog_testkit::{PATIENCE, Process, not_run, poll};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use super::contract_tests::{self, assert_fails};
use super::scripted::config;
use crate::{Credentials, Location, OpenError, StoreConfig, StoreError, open};

const USER: &str = "tidelog";
const PASSWORD: &str = "tidelog-test-secret";
const REGION: &str = "eu-test-1";

/// A server with TLS and the bucket `tier`.
struct Minio {
    _process: Process,
    folder: TempDir,
    config: StoreConfig,
    tls: ClientConfig,
}

impl Minio {
    async fn start() -> Option<Self> {
        let program =
            run_tool(&mut Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/interop/s3/install")))?;
        let folder = tempfile::tempdir().unwrap();
        let certify = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout private.key -out public.crt \
            -subj /CN=minio -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE";
        run_tool(Command::new("openssl").args(certify.split(' ')).current_dir(&folder))?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(folder.path().join("public.crt")).unwrap()).unwrap();
        fs::create_dir_all(folder.path().join("objects/tier")).unwrap();

        let (process, endpoint) = (0..3).find_map(|_| listen(program.trim(), folder.path())).expect("MinIO starts");
        let credentials = write_keys(folder.path(), USER, PASSWORD);
        let config = StoreConfig { region: Some(REGION.into()), ..config(&endpoint, credentials) };
        let minio = Self { _process: process, folder, config, tls: tls(roots) };
        let store = open(&minio.config, minio.tls.clone()).unwrap();
        let started = std::time::Instant::now();
        while let Err(error) = store.list("").await {
            assert!(started.elapsed() < PATIENCE, "{error}");
        }
        Some(minio)
    }
}

/// Starts MinIO, and returns its endpoint. Returns `None` if it exits, as it does if another test has taken its port.
fn listen(program: &str, folder: &Path) -> Option<(Process, String)> {
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let mut process = Process::spawn(
        Command::new(program)
            .args(["server", "--quiet", "--certs-dir", ".", "--address", &address.to_string(), "objects"])
            .current_dir(folder)
            .env_clear()
            .env("HOME", folder)
            .envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", PASSWORD), ("MINIO_SITE_REGION", REGION)])
            .envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off"), ("MINIO_CALLHOME_ENABLE", "off")])
            .stdout(Stdio::null()),
    );
    let is_listening = poll("MinIO listens or exits", || match process.0.try_wait().unwrap() {
        Some(_) => Some(false),
        None => (folder.join("objects/.minio.sys").exists() && TcpStream::connect(address).is_ok()).then_some(true),
    });
    is_listening.then(|| (process, format!("https://{address}")))
}

/// Returns the output of a command, or reports that the test cannot run.
fn run_tool(command: &mut Command) -> Option<String> {
    let cause = match command.output() {
        Ok(output) if output.status.success() => return Some(String::from_utf8(output.stdout).unwrap()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    not_run(&format!("{}: {cause}", command.get_program().display()));
    None
}

fn write_keys(folder: &Path, key_id: &str, secret_key: &str) -> Credentials {
    let path = folder.join("keys");
    fs::write(&path, format!("AWS_ACCESS_KEY_ID={key_id}\nAWS_SECRET_ACCESS_KEY={secret_key}\n")).unwrap();
    Credentials::File(path)
}

fn tls(roots: RootCertStore) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls_graviola::default_provider()));
    builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth()
}

#[tokio::test]
async fn minio_keeps_the_contract() {
    let Some(minio) = Minio::start().await else { return };
    let whole = StoreConfig { location: "s3://tier".parse().unwrap(), ..minio.config.clone() };
    let bucket = open(&whole, minio.tls.clone()).unwrap();
    bucket.put("colder/neighbour", "body".into()).await.unwrap();

    contract_tests::check(&*open(&minio.config, minio.tls.clone()).unwrap()).await;

    assert_eq!(bucket.list("").await.unwrap().folders, ["cold", "colder"]);
}

#[tokio::test]
async fn mistakes_are_named_and_a_corrected_file_needs_no_restart() {
    let Some(minio) = Minio::start().await else { return };
    let opened = |config| open(&config, minio.tls.clone()).unwrap();

    let store = opened(StoreConfig { location: "s3://absent".parse().unwrap(), ..minio.config.clone() });
    assert_fails(&*store, &StoreError::MissingBucket { bucket: "absent".into() }).await;

    let store = opened(StoreConfig { region: None, ..minio.config.clone() });
    assert_fails(&*store, &StoreError::WrongRegion { region: "us-east-1".into(), expected: Some(REGION.into()) }).await;

    let error = open(&minio.config, tls(RootCertStore::empty())).unwrap().list("").await.unwrap_err();
    assert!(matches!(error, StoreError::Tls { .. }), "{error}");

    let store = opened(minio.config.clone());
    write_keys(minio.folder.path(), "unknown", PASSWORD);
    assert_fails(&*store, &StoreError::WrongCredentials { cause: "it does not know the access key id" }).await;
    write_keys(minio.folder.path(), USER, "mistyped");
    assert_fails(&*store, &StoreError::WrongCredentials { cause: "the secret key is wrong" }).await;
    write_keys(minio.folder.path(), USER, PASSWORD);
    store.put("key", "body".into()).await.unwrap();
}

#[tokio::test]
async fn closed_connection_is_replaced_and_no_redirect_is_followed() {
    let folder = tempfile::tempdir().unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let store =
        open(&config(&endpoint, write_keys(folder.path(), USER, PASSWORD)), tls(RootCertStore::empty())).unwrap();
    tokio::spawn(async move {
        drop(listener.accept().await);
        let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
        while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
        let redirect = b"HTTP/1.1 303 See Other\r\nlocation: /elsewhere\r\ncontent-length: 0\r\n\r\n";
        lines.get_mut().write_all(redirect).await.unwrap();
    });

    let cause = "status 303 See Other".to_owned();
    assert_eq!(store.get("key", 0..1).await, Err(StoreError::UnexpectedResponse { endpoint, cause }));
}

#[test]
fn open_needs_no_runtime_and_touches_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let absent = folder.path().join("absent");
    let opened = |config: &StoreConfig| open(config, tls(RootCertStore::empty())).map(drop);
    let bucket = config("http://127.0.0.1", Credentials::File(absent.clone()));
    assert_eq!(opened(&bucket), Ok(()));

    let mixed = StoreConfig { location: Location::Directory(absent.clone()), ..bucket };
    assert_eq!(opened(&mixed), Err(OpenError::NotS3));
    assert_eq!(opened(&StoreConfig { endpoint: None, credentials: Credentials::default(), ..mixed }), Ok(()));
    assert!(!absent.exists());
}

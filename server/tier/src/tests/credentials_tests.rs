//! The sources of credentials, on a network that never connects.

use std::fs;

use object_store::aws::AwsCredential;
use tempfile::NamedTempFile;

use super::scripted::{KEYS, Scripted, refusal, response};
use crate::s3::credentials_file;
use crate::{Credentials, Store, StoreError};

const JSON: &str = r#"{"AccessKeyId": "issued", "SecretAccessKey": "secret", "Token": "session", "Expiration": "2200-01-01T00:00:00Z"}"#;
const XML: &str = "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>issued</AccessKeyId>\
    <SecretAccessKey>secret</SecretAccessKey><SessionToken>session</SessionToken>\
    <Expiration>2200-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></Response>";

fn file(content: impl AsRef<[u8]>) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    file
}

/// Returns the variables of all sources at once.
fn variables(token: &NamedTempFile) -> Vec<(&str, &str)> {
    let path = token.path().to_str().unwrap();
    let services = [
        ("AWS_ROLE_ARN", "role"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", path),
        ("AWS_ENDPOINT_URL_STS", "http://127.0.0.1/web-identity"),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1/container"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1/instance"),
    ];
    services.into_iter().chain(KEYS).collect()
}

fn read(content: impl AsRef<[u8]>, profile: Option<&str>) -> Result<AwsCredential, String> {
    credentials_file::read(file(content).path(), profile).map_err(|error| error.to_string())
}

#[tokio::test]
async fn incomplete_source_makes_no_request_although_the_others_are_complete() {
    let token = file("secret");
    let cases = [
        (Credentials::Environment, "AWS_ACCESS_KEY_ID"),
        (Credentials::Environment, "AWS_SECRET_ACCESS_KEY"),
        (Credentials::File(token.path().with_extension("absent")), "No such file"),
        (Credentials::WebIdentity, "AWS_ROLE_ARN"),
        (Credentials::WebIdentity, "AWS_WEB_IDENTITY_TOKEN_FILE"),
        (Credentials::Container, "AWS_CONTAINER_CREDENTIALS_FULL_URI"),
        (Credentials::Container, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
    ];
    for (source, missing) in cases {
        let mut variables = variables(&token);
        variables.retain(|(name, _)| *name != missing);
        let network = Scripted::new([response(400, "")]);
        let error = network.store_with(source, &variables).put("key", "body".into()).await.unwrap_err();
        assert!(matches!(&error, StoreError::NoCredentials { cause } if cause.contains(missing)), "{error}");
        assert!(network.requests().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn named_service_is_asked_once_and_its_credentials_sign_the_requests() {
    let token = file("secret");
    let cases = [
        (Credentials::WebIdentity, vec![XML]),
        (Credentials::Container, vec![JSON]),
        (Credentials::Instance, vec!["token", "role", JSON]),
    ];
    for (source, bodies) in cases {
        let network = Scripted::new(bodies.iter().chain(&["", ""]).map(|body| response(200, body)));
        let store = network.store_with(source.clone(), &variables(&token));
        store.delete("one").await.unwrap();
        store.delete("two").await.unwrap();

        let requests = network.requests();
        let (asked, signed) = requests.split_at(bodies.len());
        assert!(asked.iter().all(|request| request.uri().path().starts_with(&format!("/{source}"))));
        assert!(signed[1].headers()["authorization"].to_str().unwrap().contains("Credential=issued/"));
        assert_eq!(signed[1].headers()["x-amz-security-token"], "session");
    }
}

#[tokio::test(start_paused = true)]
async fn failing_service_is_reported_without_secrets() {
    let token = file("secret");
    for source in [Credentials::WebIdentity, Credentials::Container] {
        let network = Scripted::new([response(503, ""), refusal(404, "NoSuchKey"), response(200, "\"secret\"")]);
        let store = network.store_with(source, &variables(&token));
        for expected in ["status 404", "malformed", "no response in time", "token file"] {
            if expected == "token file" {
                fs::remove_file(&token).unwrap();
            }
            let error = store.get("key", 0..1).await.unwrap_err();
            assert!(matches!(&error, StoreError::NoCredentials { cause } if cause.contains(expected)), "{error}");
            assert!(!format!("{error:?} {store:?}").contains("secret"), "{error}");
        }
        fs::write(&token, "secret").unwrap();
    }
}

#[test]
fn files_are_read_as_people_save_them() {
    let expected = Ok(AwsCredential { key_id: "id".into(), secret_key: "a/b+#=".into(), token: None });
    let texts = [
        "[old]\naws_access_key_id=x\n[default]\naws_access_key_id = id ; new\n\naws_secret_access_key = a/b+#=\nregion=r",
        "# clé\n[profile only]\n\taws_access_key_id: id \n\taws_secret_access_key: a/b+#=\n",
        "export AWS_ACCESS_KEY_ID=\"id\" # new\nexport AWS_SECRET_ACCESS_KEY='a/b+#='\nAWS_SESSION_TOKEN=\n",
        "$Env:AWS_ACCESS_KEY_ID=\"id\"\nSET AWS_SECRET_ACCESS_KEY=a/b+#=\n",
    ];
    for text in texts {
        for saved in [text.to_owned(), text.replace('\n', "\r"), format!("\u{feff}{}", text.replace('\n', "\r\n"))] {
            assert_eq!(read(&saved, None), expected, "{saved}");
            for unit in [u16::to_le_bytes, u16::to_be_bytes] {
                assert_eq!(read(saved.encode_utf16().flat_map(unit).collect::<Vec<_>>(), None), expected, "{saved}");
            }
        }
    }
}

#[test]
fn profile_is_selected_and_never_guessed() {
    let text = "[a]\naws_access_key_id=a\n[b]\naws_access_key_id=b\naws_secret_access_key=s\naws_session_token=t";
    let expected = AwsCredential { key_id: "b".into(), secret_key: "s".into(), token: Some("t".into()) };
    assert_eq!(read(text, Some("b")), Ok(expected));
    assert!(read(text, Some("a")).unwrap_err().contains("no value for AWS_SECRET_ACCESS_KEY"));
    assert!(read(text, None).unwrap_err().contains("[default]"));
    let other_keys = "[default]\nrole_arn=role\n[admin]\naws_access_key_id=b\naws_secret_access_key=s";
    assert!(read(other_keys, None).unwrap_err().contains("no value for AWS_ACCESS_KEY_ID"));
}

#[test]
fn malformed_file_is_refused_with_its_line_but_not_quoted() {
    for line in
        ["secret", "AWS_ACCESS_KEY_ID=secret", "AWS_SECRET_ACCESS_KEY=\"secret", "AWS_SECRET_ACCESS_KEY=“secret”"]
    {
        let error = read(format!("AWS_ACCESS_KEY_ID=id\r\n{line}"), None).unwrap_err();
        assert!(error.starts_with("line 2") && !error.contains("secret"), "{error}");
    }
    assert!(read(vec![b'#'; 2 << 20], None).unwrap_err().contains("larger"));
}

//! ACLs whose principal is the subject of a certificate.

use tidelog_kafka::codec::{create_acls, delete_acls, describe_acls};
use tidelog_proto::security::{Name, Operation, Resource};
use tidelog_raft::metadata::MetadataCommand;
use tidelog_raft::metadata::security::{Roles, SecurityCommand, UserChange};

use super::admin::{acl, filter};
use super::client::{Client, errors, start};

const BILLING: &str = "User:CN=billing,OU=shop";

async fn allow(client: &mut Client, principal: &str, topic: &str) -> Vec<i16> {
    let creations = vec![create_acls::AclCreation { principal: principal.to_owned(), ..acl(topic, 3) }];
    errors(&client.call(create_acls::Request { creations }).await)
}

/// Returns the principal of each ACL that a filter selects.
async fn principals(client: &mut Client, principal: Option<&str>) -> Vec<String> {
    let request = describe_acls::Request {
        resource_type_filter: 1,
        pattern_type_filter: 1,
        principal_filter: principal.map(str::to_owned),
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    client.call(request).await.resources.into_iter().flat_map(|it| it.acls).map(|it| it.principal).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_acls_of_a_subject_are_the_rules_of_its_user() {
    let (broker, _dir) = start(&[]).await;
    let (mut client, mut other, metadata) =
        (Client::of(&broker).await, Client::of(&broker).await, broker.node().metadata());
    let security = || metadata.security().borrow().clone();
    for invalid in ["User:X=billing".to_owned(), format!("User:CN={:a>300}", "")] {
        assert_eq!((allow(&mut client, &invalid, "a").await, security().users.len()), (vec![42], 0));
    }
    let both = tokio::join!(allow(&mut client, BILLING, "a"), allow(&mut other, "User:cn=billing, ou=shop", "b"));
    assert_eq!((both, security().users.len()), ((vec![], vec![]), 1));
    let user = security().user_of_certificate("subject:CN=billing,OU=shop").unwrap().clone();
    assert!(security().decide(&user, &Roles::Own, Operation::Read, Resource::Topic("b")).is_some());

    assert_eq!(principals(&mut client, None).await, [BILLING; 2]);
    for principal in [BILLING, &format!("User:{user}")] {
        assert_eq!(principals(&mut client, Some(principal)).await, [principal; 2]);
    }
    for principal in ["User:CN=billing", "nonsense"] {
        assert!(principals(&mut client, Some(principal)).await.is_empty());
    }
    let filters =
        vec![delete_acls::DeleteAclsFilter { principal_filter: Some(BILLING.to_owned()), ..filter(Some("a"), 3) }];
    let deleted = client.call(delete_acls::Request { filters }).await.filter_results.remove(0).matching_acls;
    assert_eq!((deleted.len(), deleted[0].principal.as_str(), security().users[&user].rules.len()), (1, BILLING, 1));

    // A new ACL does not give a revoked subject its old rules back.
    let (names, ana) = (security().users[&user].certificate_names.clone(), Name::new("ana").unwrap());
    let change = async |command| drop(metadata.propose(&MetadataCommand::Security(command)).await.unwrap());
    change(SecurityCommand::AlterUser(UserChange { remove_certificate_names: names.clone(), ..UserChange::new(user) }))
        .await;
    assert_eq!(allow(&mut client, BILLING, "c").await, [42]);
    change(SecurityCommand::CreateUser { name: ana.clone(), roles: [].into(), verifiers: Vec::new() }).await;
    change(SecurityCommand::AlterUser(UserChange { add_certificate_names: names, ..UserChange::new(ana.clone()) }))
        .await;
    assert_eq!((allow(&mut client, BILLING, "c").await, security().users[&ana].rules.len()), (vec![], 1));
    broker.stop().await.unwrap();
}

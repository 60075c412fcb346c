//! Deletes a group with its committed offsets.

use maud::{Html, html};
use tidelog_client::{AdminError, Client, ErrorCode, GroupMember, Operation};
use tidelog_command::views::error::RequestError;

use crate::components::form::{Form, check_confirmation, read_only};
use crate::request::{FieldError, Parameters, encoded};
use crate::view::View;

pub(super) fn section(view: View<'_>, group: &str, members: &[GroupMember]) -> Html {
    let form = Form::new("deletion", view.refusal);
    if !view.may_change {
        return read_only("tidelog group delete");
    }
    if !view.may_change_group(Operation::Delete, group) {
        return form.problem();
    }

    let fields = html! {
        p.whole {
            "This deletes the group's committed offsets, and no records. If a consumer joins the group again, it "
            "starts like a new one, so it may skip records or read them twice."
        }
        @if members.is_empty() {
            (form.confirmation(group))
        } @else {
            p.problem.whole {
                "A group with members cannot be deleted. Stop " (super::member_names(members))
                ", then reload this page."
            }
        }
    };
    let button = html! { button.danger disabled[!members.is_empty()] { "Delete the group permanently" } };
    form.section("delete-group", "Delete the group", &format!("/groups/{}/deletion", encoded(group)), &fields, &button)
}

/// Deletes a group and returns the URL of the group list.
pub(crate) async fn delete(client: &Client, group: &str, fields: &Parameters) -> Result<String, FieldError> {
    check_confirmation("group", group, fields)?;
    match client.admin().delete_group(group).await {
        Ok(()) => Ok("/groups?done=deleted".to_owned()),
        Err(AdminError::Refused { error, .. }) if error.code == Some(ErrorCode::NonEmptyGroup) => {
            Err(FieldError::form("Nothing was deleted: the group has members."))
        }
        Err(error) => Err(FieldError::form(RequestError::from(error))),
    }
}

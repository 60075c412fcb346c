//! The layout of all pages: title, menu and messages.

use maud::{DOCTYPE, Html, html};

use crate::request::encoded;

/// The pages that people use daily, as pairs of path and title.
const DAILY_PAGES: [(&str, &str); 6] = [
    ("", "Overview"),
    ("topics", "Topics"),
    ("groups", "Groups"),
    ("queues", "Queues"),
    ("brokers", "Brokers"),
    ("alerts", "Alerts"),
];

/// The pages behind "More".
const OTHER_PAGES: [(&str, &str); 7] = [
    ("schedules", "Schedules"),
    ("routes", "Routes"),
    ("amqp", "Exchanges"),
    ("mirrors", "Mirrors"),
    ("transactions", "Transactions"),
    ("connections", "Connections"),
    ("users", "Users"),
];

#[derive(Debug)]
pub(crate) struct Layout<'a> {
    /// The segments of the URL path.
    pub path: &'a [String],
    /// The user that has logged in.
    pub(crate) user: Option<&'a str>,
    /// Shown above every page while other hosts can use the broker without a login.
    pub warning: Option<&'a str>,
    pub(crate) alert_count: usize,
    /// The confirmation shown after a form was submitted successfully.
    pub(crate) notice: Option<Html>,
    pub(crate) body: Html,
}

impl Layout<'_> {
    /// Returns the page title, such as `orders · Topics · Tidelog`.
    fn title(&self) -> String {
        let page = DAILY_PAGES.iter().chain(&OTHER_PAGES).find(|(name, _)| self.is_below(name));
        let parts = [self.path.get(1).map(String::as_str), page.map(|(_, title)| *title), Some("Tidelog")];
        parts.into_iter().flatten().collect::<Vec<_>>().join(" · ")
    }

    /// Checks whether the path starts with the segment `name`.
    fn is_below(&self, name: &str) -> bool {
        self.path.first().map_or("", String::as_str) == name
    }

    fn menu(&self) -> Html {
        let link = |(name, title): (&str, &str)| {
            html! { a href={ "/" (name) } aria-current=[self.is_below(name).then_some("page")] { (title) } }
        };
        html! {
            nav aria-label="Pages" {
                @for page in DAILY_PAGES { (link(page)) }
                a id="alert-count" href="/alerts" aria-label="Active alerts" {
                    @if self.alert_count > 0 { (self.alert_count) }
                }
                details.more {
                    summary { "More" }
                    div.popup { @for page in OTHER_PAGES { (link(page)) } }
                }
            }
        }
    }

    pub(crate) fn page(&self) -> String {
        let page = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    meta name="color-scheme" content="light dark";
                    title { (self.title()) }
                    link rel="icon" href="/icon.svg" type="image/svg+xml";
                    link rel="stylesheet" href="/console.css";
                    script src="/console.js" defer {}
                }
                body {
                    a.skip href="#main" { "Skip to the content" }
                    header {
                        a.name href="/" { "Tidelog" }
                        (self.menu())
                        @if let Some(user) = self.user {
                            form.session method="post" action="/logout" { span.hint { (user) } button { "Log out" } }
                        }
                    }
                    main id="main" tabindex="-1" {
                        p.problem id="stale" role="status" hidden {
                            "This page is out of date: the broker does not answer."
                        }
                        @if let Some(warning) = self.warning { p.problem role="alert" { (warning) "." } }
                        @if let Some(notice) = &self.notice { p.notice role="status" { (notice) } }
                        (self.body)
                    }
                }
            }
        };
        page.into_string()
    }
}

/// Embeds the page's own URL in a page that shows a rejected form. At that point the address bar shows the URL that the
/// form was submitted to, so `console.js` replaces it with the embedded URL.
pub(crate) fn refused(path: &[String], body: &Html) -> Html {
    let address: String = path.iter().map(|part| format!("/{}", encoded(part))).collect();
    html! { div id="page-address" data-address=(address) hidden {} (body) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn titles_start_with_the_subject_of_the_page() {
        let title = |path: &[&str]| {
            let path: Vec<String> = path.iter().map(|part| (*part).to_owned()).collect();
            Layout { path: &path, user: None, warning: None, alert_count: 0, notice: None, body: html! {} }.title()
        };
        assert_eq!(title(&[]), "Overview · Tidelog");
        assert_eq!(title(&["topics"]), "Topics · Tidelog");
        assert_eq!(title(&["topics", "orders"]), "orders · Topics · Tidelog");
        assert_eq!(title(&["nothing"]), "Tidelog");
    }
}

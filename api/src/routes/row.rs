//! What a route is: all that is said of it stands in its row.

use crate::{
    audit::{Act, Tell},
    http::{HttpRequest, HttpResponse},
    json::{AnyBody, Field},
    manager::Need,
    routes::Handler,
};

/// A route.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) verb: Verb,
    /// With names in braces; `{*path}` takes the rest.
    pub(crate) path: &'static str,
    pub(crate) ports: Ports,
    pub(crate) need: Need,
    /// What it does, in one line.
    pub(crate) summary: &'static str,
    /// An example of what the path and the query name: `id=1&limit=20`.
    pub(crate) params: &'static str,
    pub(crate) body: Option<Body>,
    /// Its body is a file, which goes to disk while it comes.
    pub(crate) takes_file: bool,
    pub(crate) behind: Behind,
    pub(crate) switch: Switch,
    /// The largest body.
    pub(crate) body_size_max: usize,
    /// What the audit list says of it; `/manager/plan/…` tells what it would do.
    pub(crate) act: Option<Act>,
    /// Asks for no `managerToken`, so that a container's check works (docs/health.md).
    pub(crate) is_health: bool,
}

/// What answers a route.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Behind {
    /// Nothing: v2 has it, and this version does not serve it.
    Later,
    /// A page, by its decoded path and the head of the request: no body is read for it.
    Page(Page),
    Handler(Handler),
}

/// Answers with a page.
pub(crate) type Page = fn(&str, &HttpRequest) -> HttpResponse;

/// The methods of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    /// HEAD, too.
    Get,
    Post,
    /// Every one.
    Any,
}

/// Where a route is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ports {
    Api,
    Manager,
    Both,
}

/// The setting with which a route is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Switch {
    Always,
    Stress,
    Profiling,
}

/// What a route reads.
#[derive(Debug)]
pub(crate) struct Body {
    /// An example, in JSON.
    pub(crate) example: &'static str,
    pub(crate) kind: AnyBody,
}

/// A GET route.
pub(super) const fn get(ports: Ports, path: &'static str, summary: &'static str) -> Row {
    Row::new(Verb::Get, ports, Need::Nothing, path, summary)
}

/// A POST route of the API port, for everybody who is let in.
pub(super) const fn post(path: &'static str, summary: &'static str) -> Row {
    Row::new(Verb::Post, Ports::Api, Need::Nothing, path, summary)
}

/// A POST route of both ports, and the right that it asks for.
pub(super) const fn post_both(need: Need, path: &'static str, summary: &'static str) -> Row {
    Row::new(Verb::Post, Ports::Both, need, path, summary)
}

/// A POST route of the manager port, and the right that it asks for.
pub(super) const fn post_manager(need: Need, path: &'static str, summary: &'static str) -> Row {
    Row::new(Verb::Post, Ports::Manager, need, path, summary)
}

impl Row {
    pub(super) const fn new(
        verb: Verb,
        ports: Ports,
        need: Need,
        path: &'static str,
        summary: &'static str,
    ) -> Self {
        Self {
            verb,
            path,
            ports,
            need,
            summary,
            params: "",
            body: None,
            takes_file: false,
            behind: Behind::Later,
            switch: Switch::Always,
            body_size_max: usize::MAX,
            act: None,
            is_health: false,
        }
    }

    /// With names in its path or query.
    pub(super) const fn with(mut self, params: &'static str) -> Self {
        self.params = params;
        self
    }

    /// With a body.
    pub(super) const fn reads<T: Field + Default>(mut self, example: &'static str) -> Self {
        self.body = Some(Body { example, kind: AnyBody::of::<T>() });
        self
    }

    /// With a file that is to be a plugin.
    pub(super) const fn takes_plugin(mut self) -> Self {
        self.takes_file = true;
        self
    }

    /// With a body of so many bytes at most.
    pub(super) const fn up_to(mut self, size: usize) -> Self {
        self.body_size_max = size;
        self
    }

    /// An act of an operator.
    pub(super) const fn acts(mut self, name: &'static str, tell: Tell) -> Self {
        self.act = Some(Act { name, tell });
        self
    }

    /// A health check.
    pub(super) const fn for_health(mut self) -> Self {
        self.is_health = true;
        self
    }

    /// Only with a setting.
    pub(super) const fn when(mut self, switch: Switch) -> Self {
        self.switch = switch;
        self
    }

    pub(super) const fn answered_by(mut self, handler: Handler) -> Self {
        self.behind = Behind::Handler(handler);
        self
    }

    pub(super) const fn shows(mut self, page: Page) -> Self {
        self.behind = Behind::Page(page);
        self
    }

    /// Whether this version serves it.
    pub(crate) fn is_served(&self) -> bool {
        !matches!(self.behind, Behind::Later)
    }

    /// What the path and the query name, each with its example, and how the path writes it.
    pub(crate) fn names(
        &self,
    ) -> impl Iterator<Item = (&'static str, &'static str, Option<String>)> {
        let pairs = self.params.split('&').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, example)| {
            let mut forms = [format!("{{{name}}}"), format!("{{*{name}}}")].into_iter();
            (name, example, forms.find(|form| self.path.contains(form)))
        })
    }

    /// Its path and query with their examples.
    pub(crate) fn target(&self) -> String {
        let (mut path, mut query) = (self.path.to_owned(), Vec::new());
        for (name, example, form) in self.names() {
            match form {
                Some(form) => path = path.replace(&form, example),
                None => query.push(format!("{name}={example}")),
            }
        }
        if query.is_empty() { path } else { format!("{path}?{}", query.join("&")) }
    }

    /// Whether a port has it.
    pub(crate) fn is_on(&self, port: Ports) -> bool {
        self.ports == port || self.ports == Ports::Both
    }
}

/// The routes of a group, each a name, its row, and what answers it:
///
/// ```text
/// routes! { Users |api, call|
///     Token = post("/user/token", "Register a device").reads::<TokenBody>("{}")
///         => devices::token(api, call).await,
/// }
/// ```
///
/// They become `Route`, by which a request is dispatched, and `ROWS`.
macro_rules! routes {
    ($group:ident |$api:ident, $call:ident| $($name:ident = $row:expr => $answer:expr,)+) => {
        /// A route of this group.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Route {
            $($name,)+
        }

        pub(super) const ROWS: &[$crate::routes::Row] =
            &[$($row.answered_by($crate::routes::Handler::$group(Route::$name)),)+];

        impl Route {
            /// Boxed one by one: a future of all would be as large as the largest, and be copied for each request.
            pub(super) fn answer<'a>(
                self,
                $api: &'a $crate::api::Api,
                $call: &'a $crate::api::Call,
            ) -> futures::future::LocalBoxFuture<'a, $crate::response::ApiResult> {
                match self {
                    $(Self::$name => Box::pin(async move { $answer }),)+
                }
            }
        }
    };
}

pub(super) use routes;

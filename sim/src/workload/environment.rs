//! The workload's environment in a simulation: virtual time, and simulated sockets and requests.

use std::{cell::RefCell, collections::BTreeSet, rc::Rc, time::Duration};

use futures::future::LocalBoxFuture;
use http::{HeaderMap, Method};
use jindou_api::{HttpRequest, OperatorCredential, Port};
use jindou_core::model::id::NodeId;
use jindou_workload::{Connection, Environment, Login, RequestError, WorkloadFeature};
use serde_json::Value;

use super::numbers;
use crate::{
    client::Client,
    cluster::Cluster,
    node::operator_credential,
    runtime::{Executor, SimRng, sleep, spawn, timeout},
};

pub(super) struct SimEnvironment {
    pub(super) cluster: Rc<Cluster>,
    pub(super) rng: RefCell<SimRng>,
}

impl SimEnvironment {
    /// Calls the API of a random shard.
    async fn call(
        &self,
        node: u16,
        (port, headers): (Port, HeaderMap),
        (path, body): (&str, Option<&Value>),
        limit: Duration,
    ) -> Result<(u16, Value), RequestError> {
        let process = self.cluster.process(NodeId(node.into()));
        let process = process.ok_or(RequestError::Disconnected)?;
        let api = self.rng.borrow_mut().pick(&process.apis).clone();
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let request = HttpRequest {
            method: if body.is_some() { Method::POST } else { Method::GET },
            path: path.to_owned(),
            query: query.to_owned(),
            headers,
            body: body.map(|body| self.cluster.body(body).to_string().into()).unwrap_or_default(),
            peer: "127.0.0.1:9".parse().expect("an address"),
        };
        let latency = Duration::from_micros(self.rng.borrow_mut().between(50, 900));
        sleep(latency).await;
        let handled = self.cluster.run_at(&process, async move {
            match api.authorize(port, &request).await {
                Ok(authorized) => api.respond(authorized, request.body).await,
                Err(response) => response,
            }
        });
        let response = timeout(limit, handled).await.map_err(|_| RequestError::Timeout)?;
        let response = response.ok_or(RequestError::Disconnected)?;
        sleep(latency).await;
        let json = serde_json::from_slice(&response.body).unwrap_or(Value::Null);
        Ok((response.status.as_u16(), json))
    }
}

impl Environment for SimEnvironment {
    fn now(&self) -> u64 {
        Executor::current().now_ns()
    }

    fn sleep(&self, time: Duration) -> LocalBoxFuture<'_, ()> {
        Box::pin(sleep(time))
    }

    fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        spawn(task);
    }

    fn random(&self) -> u64 {
        self.rng.borrow_mut().next()
    }

    fn nodes(&self) -> Vec<u16> {
        numbers(&self.cluster.nodes())
    }

    fn request<'a>(
        &'a self,
        node: u16,
        path: &'a str,
        body: Option<&'a Value>,
        limit: Duration,
    ) -> LocalBoxFuture<'a, Result<(u16, Value), RequestError>> {
        let credential = operator_credential().value().parse().expect("a header value");
        let headers = HeaderMap::from_iter([(OperatorCredential::HEADER, credential)]);
        Box::pin(self.call(node, (Port::Api, headers), (path, body), limit))
    }

    fn client_request<'a>(
        &'a self,
        node: u16,
        login: &'a Login<'a>,
        path: &'a str,
        body: &'a Value,
    ) -> LocalBoxFuture<'a, Result<(u16, Value), RequestError>> {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("authorization", format!("Bearer {}", login.token)),
            ("x-wk-uid", login.uid.to_owned()),
            ("x-wk-device-flag", login.flag.to_string()),
        ] {
            headers.insert(name, value.parse().expect("a header value"));
        }
        Box::pin(self.call(node, (Port::Client, headers), (path, Some(body)), login.timeout))
    }

    fn login<'a>(
        &'a self,
        node: u16,
        login: &'a Login<'a>,
        rng: &'a mut SimRng,
    ) -> LocalBoxFuture<'a, Option<Box<dyn Connection>>> {
        let is_binary = self.cluster.features.contains(&WorkloadFeature::Large);
        Box::pin(async move {
            let client = Client::login(&self.cluster, NodeId(node.into()), login, is_binary, rng);
            Some(Box::new(client.await?) as Box<dyn Connection>)
        })
    }

    fn trace(&self, line: &dyn Fn() -> String) {
        self.cluster.trace.record(line);
    }

    fn reported_online(&self) -> Option<BTreeSet<String>> {
        let has_webhooks = self.cluster.features.contains(&WorkloadFeature::Webhooks);
        has_webhooks.then(|| self.cluster.receiver.online())
    }
}

//! A connection to one broker of a mirror's source.

use super::link::Link;
use crate::client::Pipeline;
use crate::wire;
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use geminga_api::mirrors::MirrorSasl;
use geminga_broker_auth::scram::Login;
use geminga_broker_gateway::topology::Endpoint;
use geminga_common::tls::{self, Stream};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::Request;
use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const CLIENT_ID: &str = "geminga-mirror";

/// Fails with the error of a response, if it has one.
pub(super) fn check(code: i16) -> Result<()> {
    ResponseError::try_from_code(code).map_or(Ok(()), |error| Err(anyhow!("the source answers {error:?}")))
}

/// It must be dropped after a call has failed or was cancelled.
pub(super) struct Connection {
    pipeline: Pipeline,
    address: Endpoint,
    versions: HashMap<i16, RangeInclusive<i16>>,
}

impl Connection {
    pub(super) async fn open(link: &Link, address: &Endpoint) -> Result<Self> {
        let open = async {
            let socket = TcpStream::connect((address.host.as_str(), address.port)).await?;
            socket.set_nodelay(true)?;
            let stream = match &link.tls {
                Some(tls) => Box::pin(tls.connect(&address.host, socket))
                    .await
                    .map_err(|it| anyhow!(tls::explain(&it)))?,
                None => Stream::Plain(socket),
            };
            let (input, output) = stream.into_split();
            let versions = [(ApiKey::ApiVersions as i16, 0..=0)].into();
            let mut this = Self {
                pipeline: Pipeline::new(Box::new(input), Box::new(output)),
                address: address.clone(),
                versions,
            };
            let offered = this
                .call(&ApiVersionsRequest::default(), 0..=0)
                .await
                .context("check the port, and whether it uses TLS")?;
            this.versions =
                offered.api_keys.iter().map(|it| (it.api_key, it.min_version..=it.max_version)).collect();
            if let Some(sasl) = &link.stored.settings.sasl {
                this.log_in(link, sasl).await?;
            }
            anyhow::Ok(this)
        };
        let opened =
            timeout(CONNECT_TIMEOUT, open).await.unwrap_or_else(|_| Err(anyhow!("no answer in time")));
        opened.with_context(|| format!("cannot connect to the source at {address}"))
    }

    async fn log_in(
        &mut self,
        link: &Link,
        MirrorSasl { mechanism, username, password }: &MirrorSasl,
    ) -> Result<()> {
        let handshake = SaslHandshakeRequest::default().with_mechanism(mechanism.clone().into());
        check(self.call(&handshake, 1..=1).await?.error_code)?;
        let Some(scram) = link.scram else {
            return self.authenticate(format!("\0{username}\0{password}")).await.map(drop);
        };
        let (login, first) = Login::start(scram, username);
        let challenge = self.authenticate(first).await?;
        let password = password.clone();
        let answer = link.shared.background.blocking(move || login.finish(&password, &challenge));
        let (last, expected) = answer.await?.map_err(anyhow::Error::msg)?;
        ensure!(self.authenticate(last).await? == expected, "the source does not know the password");
        Ok(())
    }

    async fn authenticate(&mut self, message: String) -> Result<String> {
        let answer =
            self.call(&SaslAuthenticateRequest::default().with_auth_bytes(message.into()), 0..=2).await?;
        check(answer.error_code)?;
        Ok(String::from_utf8_lossy(&answer.auth_bytes).into_owned())
    }

    /// Sends a request in the highest of these versions that the broker has.
    pub(super) async fn call<R: Request>(
        &mut self,
        request: &R,
        versions: RangeInclusive<i16>,
    ) -> Result<R::Response> {
        let mut responses = self.call_each(std::slice::from_ref(request), versions).await?;
        responses.pop().context("no response")
    }

    /// Sends all requests before it reads their responses, so they must fit into the socket's buffers.
    pub(super) async fn call_each<R: Request>(
        &mut self,
        requests: &[R],
        versions: RangeInclusive<i16>,
    ) -> Result<Vec<R::Response>> {
        let key = ApiKey::try_from(R::KEY).map_err(|()| anyhow!("unknown API {}", R::KEY))?;
        let Some(version) =
            versions.rev().find(|it| self.versions.get(&R::KEY).is_some_and(|offered| offered.contains(it)))
        else {
            bail!("the source has no suitable version of {key:?}");
        };
        let bodies = requests.iter().map(|it| wire::encode(it, version)).collect::<Result<Vec<_>, _>>()?;
        let exchange = async {
            let mut pending = Vec::new();
            for body in &bodies {
                pending.push(self.pipeline.send((key, version), CLIENT_ID, body).await?);
            }
            let mut responses = Vec::new();
            for response in pending {
                responses.push(response.await?);
            }
            std::io::Result::Ok(responses)
        };
        let responses = timeout(CALL_TIMEOUT, exchange).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let responses = responses.with_context(|| format!("no answer to {key:?} from {}", self.address))?;
        responses.into_iter().map(|it| Ok(wire::decode(it, version)?)).collect()
    }
}

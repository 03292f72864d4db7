//! The creation of clients: configuration, credentials, and the choice of an address.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::header::{AUTHORIZATION, HOST};
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use kube::client::Body;
use kube::config::{AuthInfo, KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use leasehold_core::Bytes;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, Endpoint, Endpoints, Host, Secret};
use serde_json::json;

use super::error::{self, invalid_config};
use super::plugin::{self, Credential};
use super::{READINESS_PATH, error_page};
use crate::Result;
use crate::config::KubernetesConfig;

/// The source of the clients of all sessions of a backend.
pub(crate) struct Connector {
    pub(crate) config: KubernetesConfig,
    application_client: Option<Client>,
    cluster: Mutex<Option<Arc<Cluster>>>,
    /// `true` once a session has opened, which proves that the address leads to an API server.
    had_session: AtomicBool,
}

/// The last usable configuration.
struct Cluster {
    config: Config,
    /// `kube` reads a token file only once a minute, so the backend sends such tokens itself.
    token: Option<Secret>,
    plugin: Option<Secret>,
    endpoints: Endpoints,
    /// The proxy, unless its name is needed for TLS.
    proxy: Option<Endpoints>,
}

/// A pool of connections to a single address.
pub(super) struct Pool {
    client: Client,
    route: Route,
}

enum Route {
    /// The endpoint is `None` behind a proxy.
    Own(Arc<Cluster>, Option<Endpoint>),
    /// By default, `kube` repeats a request after a 504, although the first may have been applied.
    /// It cannot repeat a streamed body, and only a response has such a body. So the field is a
    /// local client that echoes each body.
    Application(Client),
}

impl Connector {
    pub(crate) fn new(config: KubernetesConfig, application_client: Option<Client>) -> Self {
        Self { config, application_client, cluster: Mutex::default(), had_session: AtomicBool::new(false) }
    }

    pub(crate) fn record_session(&self) {
        self.had_session.store(true, Ordering::Relaxed);
    }

    pub(super) fn had_session(&self) -> bool {
        self.had_session.load(Ordering::Relaxed)
    }

    /// Names the server for error messages.
    pub(super) fn server(&self) -> String {
        self.cluster.lock().as_ref().map_or("the API server".into(), |cluster| cluster.endpoints.to_string())
    }

    /// Creates a pool. Sends requests only to choose among several addresses.
    pub(super) async fn connect(&self) -> Result<Pool> {
        if let Some(client) = self.application_client.clone() {
            let echo = async |request: Request<Body>| Ok::<_, Infallible>(Response::new(request.into_body()));
            return Ok(Pool { client, route: Route::Application(Client::new(tower::service_fn(echo), "")) });
        }
        let cluster = &self.reload().await?;
        if cluster.config.proxy_url.is_some() {
            return Pool::new(cluster, None).await;
        }
        if let [only] = &cluster.endpoints.resolve().await?[..] {
            return Pool::new(cluster, Some(only.clone())).await;
        }
        let attempt = |endpoint| async move {
            let pool = Pool::new(cluster, Some(endpoint)).await?;
            pool.send(&super::request("GET", "/version", None)?).await.map(|_| pool)
        };
        Ok(cluster.endpoints.connect(attempt).await?.1)
    }

    /// Reads the configuration again, for rotated credentials. A backend never follows the
    /// configuration to another server, where its locks would exclude nothing.
    async fn reload(&self) -> Result<Arc<Cluster>> {
        let known = self.cluster.lock().clone();
        let loaded = self.load(known.as_deref()).await;
        let mut current = self.cluster.lock();
        match (loaded, current.clone()) {
            (Ok(new), Some(old)) if new.config.cluster_url != old.config.cluster_url => Ok(old),
            (Ok(new), _) => Ok(current.insert(Arc::new(new)).clone()),
            (Err(error), old) => old.ok_or(error),
        }
    }

    async fn load(&self, known: Option<&Cluster>) -> Result<Cluster> {
        let KubernetesConfig { client_config, kubeconfig, context, token, hosts, resolver, .. } =
            &self.config;
        let options = KubeConfigOptions { context: context.clone(), ..KubeConfigOptions::default() };
        let is_named =
            context.is_some() || std::env::var_os("KUBECONFIG").is_some_and(|path| !path.is_empty());
        let config = match (client_config, kubeconfig) {
            (Some(config), _) => config.clone(),
            (None, Some(path)) => {
                let file = Kubeconfig::read_from(path).map_err(invalid_config)?;
                Config::from_custom_kubeconfig(file, &options).await.map_err(invalid_config)?
            }
            // `infer` would fall back from a damaged file to the Pod's cluster.
            (None, None) if is_named => Config::from_kubeconfig(&options).await.map_err(invalid_config)?,
            (None, None) => Config::infer()
                .await
                .map_err(|_| invalid_config("neither ~/.kube/config nor the files of a Pod can be used"))?,
        };
        let token = match (token, &config.auth_info) {
            (None, AuthInfo { token: None, token_file: Some(path), .. }) => {
                // The known secret remembers the last accepted token.
                let read = Secret::from_file(path)?;
                known.and_then(|known| known.token.clone()).filter(|known| *known == read).or(Some(read))
            }
            _ => token.clone(),
        };
        let plugin = match (&token, &config.auth_info) {
            (None, AuthInfo { token: None, password: None, auth_provider: None, exec: Some(exec), .. }) => {
                let same = known.filter(|known| json!(known.config.auth_info.exec) == json!(exec));
                Some(
                    same.and_then(|known| known.plugin.clone())
                        .map_or_else(|| plugin::secret(exec.clone()), Ok)?,
                )
            }
            _ => None,
        };
        let endpoints = match known {
            Some(known) => known.endpoints.clone(),
            None if hosts.is_empty() => Endpoints::new([host_of(&config.cluster_url)?], resolver.clone()),
            None => Endpoints::new(hosts.clone(), resolver.clone()),
        };

        let plain_proxy = config.proxy_url.as_ref().filter(|url| url.scheme_str() == Some("http"));
        let proxy = match known.filter(|known| known.config.proxy_url == config.proxy_url) {
            Some(known) => known.proxy.clone(),
            None => {
                plain_proxy.map(host_of).transpose()?.map(|host| Endpoints::new([host], resolver.clone()))
            }
        };
        Ok(Cluster { config, token, plugin, endpoints, proxy })
    }
}

fn host_of(url: &Uri) -> Result<Host> {
    let (Some(scheme @ ("http" | "https")), Some(name)) = (url.scheme_str(), url.host()) else {
        return Err(invalid_config("the server's URL must start with https://HOST"));
    };
    let port = url.port_u16().unwrap_or(if scheme == "http" { 80 } else { 443 });
    Ok(Host::new(name.trim_matches(['[', ']']), port))
}

/// Replaces the host of a proxy's URL, and keeps its credentials.
fn with_address(url: &Uri, endpoint: &Endpoint) -> Result<Uri> {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    let credentials = &authority[..authority.rfind('@').map_or(0, |at| at + 1)];
    format!("http://{credentials}{}", endpoint.address()).parse().map_err(invalid_config)
}

impl Pool {
    async fn new(cluster: &Arc<Cluster>, endpoint: Option<Endpoint>) -> Result<Self> {
        let mut config = cluster.config.clone();
        config.default_retry = false;
        config.read_timeout = None;
        if cluster.token.is_some() {
            let user = &mut config.auth_info;
            user.token = None;
            user.token_file = None;
            user.exec = None;
            user.auth_provider = None;
        }
        if let Some(plugin) = &cluster.plugin {
            config.auth_info.exec = None;
            let credential = plugin.log_in(|json| async move { Ok(Credential::parse(&json)) }).await?;
            credential.set_certificate(&mut config.auth_info);
        }
        if let Some(endpoint) = &endpoint {
            config.tls_server_name.get_or_insert(host_of(&config.cluster_url)?.name().into());
            let mut url = config.cluster_url.into_parts();
            let address = endpoint.address().to_string().parse().map_err(invalid_config)?;
            let named = url.authority.replace(address).and_then(|named| named.as_str().parse().ok());
            config.headers.extend(named.map(|named| (HOST, named)));
            config.cluster_url = Uri::from_parts(url).map_err(invalid_config)?;
        }
        // With several addresses, the client chooses by itself.
        if let (Some(url), Some(proxy)) = (&mut config.proxy_url, &cluster.proxy)
            && let [only] = &proxy.resolve().await?[..]
        {
            *url = with_address(url, only)?;
        }
        leasehold_tls::install_provider()?;
        // Reading the files blocks, and so does an `auth-provider`.
        let client = tokio::task::spawn_blocking(|| Client::try_from(config).map_err(error::from_setup));
        let client = client.await.map_err(|_| BackendError::session_ended("creation of a client"))??;
        Ok(Self { client, route: Route::Own(cluster.clone(), endpoint) })
    }

    /// Makes the next pool prefer another address.
    pub(super) fn mark_bad(&self) {
        if let Route::Own(cluster, Some(endpoint)) = &self.route {
            cluster.endpoints.mark_bad(endpoint);
        }
    }

    /// Sends a request. Repeats it only with another token, after the server has refused the first.
    /// An [error page](error_page) is an error.
    pub(super) async fn send(&self, request: &Request<Bytes>) -> Result<Response<Body>> {
        match &self.route {
            Route::Own(cluster, _) => match (&cluster.token, &cluster.plugin) {
                (Some(secret), _) => secret.log_in(|token| self.send_once(request, Some(token))).await,
                // A new certificate takes effect in the next pool, which follows a refusal.
                (_, Some(plugin)) => {
                    plugin.log_in(|json| self.send_once(request, Credential::parse(&json).token)).await
                }
                _ => self.send_once(request, None).await,
            },
            Route::Application(_) => self.send_once(request, None).await,
        }
    }

    async fn send_once(&self, request: &Request<Bytes>, token: Option<String>) -> Result<Response<Body>> {
        let failed = |error| error::from_transport(&error, request.method());
        let (mut head, mut body) = request.clone().map(Body::from).into_parts();
        if let Route::Application(echo) = &self.route {
            body = echo.send(Request::new(body)).await.map_err(failed)?.into_body();
        }
        if let Some(token) = token {
            let mut value = HeaderValue::try_from(format!("Bearer {}", token.trim()))
                .map_err(|_| error::unauthenticated("the token has an invalid character"))?;
            value.set_sensitive(true);
            head.headers.insert(AUTHORIZATION, value);
        }

        let mut response = self.client.send(Request::from_parts(head, body)).await.map_err(failed)?;
        if request.uri() != READINESS_PATH {
            response = error_page::reject(response, request.method()).await?;
        }
        match response.status() {
            StatusCode::UNAUTHORIZED => Err(error::unauthenticated("the credentials were refused")),
            _ => Ok(response),
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::backend::Resolver;

    use super::*;

    #[tokio::test]
    async fn a_proxy_gets_its_address_and_keeps_its_credentials() {
        let resolver = Resolver::new(async |host: Host| Ok(vec![([10, 0, 0, 1], host.port()).into()]));
        for (named, expected) in [
            ("http://proxy", "http://10.0.0.1:80/"),
            ("http://me:secret@proxy:3128/", "http://me:secret@10.0.0.1:3128/"),
        ] {
            let url = named.parse().unwrap();
            let endpoints = Endpoints::new([host_of(&url).unwrap()], resolver.clone());
            let endpoint = &endpoints.resolve().await.unwrap()[0];
            assert_eq!(with_address(&url, endpoint).unwrap().to_string(), expected);
        }
    }
}

//! Client creation: configuration, credentials, and the choice of an address.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::header::{AUTHORIZATION, HOST};
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use kube::client::Body;
use kube::config::AuthInfo;
use kube::{Client, Config};
use leasehold_core::Bytes;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, Endpoint, Endpoints, Host, Secret};
use serde_json::json;

use super::error::{self, invalid_config};
use super::plugin::{self, Credential};
use super::{READINESS_PATH, error_page, kubeconfig};
use crate::Result;
use crate::config::KubernetesConfig;

/// Creates the clients for all of a backend's sessions.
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
    /// By default, `kube` retries a request after a 504, even though it may already have been
    /// applied. It cannot retry a streamed body, but the only way to get one is from a response.
    /// This field is therefore a local client that echoes each body back.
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
        match &*self.cluster.lock() {
            Some(cluster) => cluster.endpoints.to_string(),
            None => "the API server".into(),
        }
    }

    /// Creates a pool. Sends requests only to choose among several addresses.
    pub(super) async fn connect(&self) -> Result<Pool> {
        if let Some(client) = self.application_client.clone() {
            let echo = async |request: Request<Body>| Ok::<_, !>(Response::new(request.into_body()));
            let echo_client = Client::new(tower::service_fn(echo), "");
            return Ok(Pool { client, route: Route::Application(echo_client) });
        }

        let cluster = &self.reload().await?;
        if cluster.config.proxy_url.is_some() {
            return Pool::new(cluster, None).await;
        }

        let addresses = cluster.endpoints.resolve().await?;
        if let [only] = &addresses[..] {
            return Pool::new(cluster, Some(only.clone())).await;
        }

        let try_address = |endpoint| async move {
            let pool = Pool::new(cluster, Some(endpoint)).await?;
            let probe = super::request("GET", "/version", None)?;
            pool.send(&probe).await?;
            Ok(pool)
        };
        let (_, pool) = cluster.endpoints.connect(try_address).await?;
        Ok(pool)
    }

    /// Rereads the configuration to pick up rotated credentials. If it now points to another
    /// server, the backend stays on the old one, because locks taken on the new one would not
    /// exclude anyone.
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
        let config = self.load_config().await?;
        let token = self.load_token(&config.auth_info, known).await?;
        let plugin = if token.is_some() { None } else { load_plugin(&config.auth_info, known)? };

        let KubernetesConfig { hosts, resolver, .. } = &self.config;
        let endpoints = match known {
            Some(known) => known.endpoints.clone(),
            None if hosts.is_empty() => Endpoints::new([host_of(&config.cluster_url)?], resolver.clone()),
            None => Endpoints::new(hosts.clone(), resolver.clone()),
        };
        let proxy = self.load_proxy(&config, known)?;

        Ok(Cluster { config, token, plugin, endpoints, proxy })
    }

    async fn load_config(&self) -> Result<Config> {
        let KubernetesConfig { client_config, kubeconfig: path, context, .. } = self.config.clone();
        let mut config = match client_config {
            Some(config) => config,
            None => run_blocking(|| kubeconfig::load(path, context)).await?,
        };

        if self.config.token.is_none() {
            kubeconfig::trim_tokens(&mut config.auth_info)?;
        }
        Ok(config)
    }

    async fn load_token(&self, user: &AuthInfo, known: Option<&Cluster>) -> Result<Option<Secret>> {
        if let Some(token) = &self.config.token {
            return Ok(Some(token.clone()));
        }

        let AuthInfo { token: None, token_file: Some(path), .. } = user else { return Ok(None) };
        let path = path.clone();
        let from_file = run_blocking(move || kubeconfig::open_token_file(&path)).await?;

        match known {
            // Reuse the existing secret, which remembers the last accepted token.
            Some(Cluster { token: Some(token), .. }) if *token == from_file => Ok(Some(token.clone())),
            _ => Ok(Some(from_file)),
        }
    }

    fn load_proxy(&self, config: &Config, known: Option<&Cluster>) -> Result<Option<Endpoints>> {
        if let Some(known) = known
            && known.config.proxy_url == config.proxy_url
        {
            return Ok(known.proxy.clone());
        }

        match &config.proxy_url {
            Some(url) if url.scheme_str() == Some("http") => {
                let host = host_of(url)?;
                Ok(Some(Endpoints::new([host], self.config.resolver.clone())))
            }
            _ => Ok(None),
        }
    }
}

/// Runs `work` on another thread, so that a stalled file can't block renewals or timeouts.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|_| BackendError::session_ended("creating a client"))?
}

fn load_plugin(user: &AuthInfo, known: Option<&Cluster>) -> Result<Option<Secret>> {
    let AuthInfo { token: None, password: None, auth_provider: None, exec: Some(exec), .. } = user else {
        return Ok(None);
    };

    if let Some(known) = known
        && json!(known.config.auth_info.exec) == json!(exec)
        && let Some(plugin) = &known.plugin
    {
        return Ok(Some(plugin.clone()));
    }

    plugin::secret(exec.clone()).map(Some)
}

fn host_of(url: &Uri) -> Result<Host> {
    let (Some(scheme @ ("http" | "https")), Some(name)) = (url.scheme_str(), url.host()) else {
        return Err(invalid_config("the server's URL must start with https://HOST"));
    };

    let default_port = if scheme == "http" { 80 } else { 443 };
    let port = url.port_u16().unwrap_or(default_port);
    Ok(Host::new(name.trim_matches(['[', ']']), port))
}

/// Replaces the host of a proxy's URL, and keeps its credentials.
fn with_address(url: &Uri, endpoint: &Endpoint) -> Result<Uri> {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    let host_start = authority.rfind('@').map_or(0, |at| at + 1);
    let credentials = &authority[..host_start];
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
            credential.set_certificate(&mut config.auth_info)?;
        }

        if let Some(endpoint) = &endpoint {
            let host = host_of(&config.cluster_url)?;
            config.tls_server_name.get_or_insert(host.name().into());

            let mut url = config.cluster_url.into_parts();
            let address = endpoint.address().to_string().parse().map_err(invalid_config)?;
            let old_authority = url.authority.replace(address);
            if let Some(authority) = old_authority
                && let Ok(header) = authority.as_str().parse()
            {
                config.headers.push((HOST, header));
            }
            config.cluster_url = Uri::from_parts(url).map_err(invalid_config)?;
        }

        // With several addresses, the client chooses by itself.
        if let Some(url) = &mut config.proxy_url
            && let Some(proxy) = &cluster.proxy
        {
            let addresses = proxy.resolve().await?;
            if let [only] = &addresses[..] {
                *url = with_address(url, only)?;
            }
        }

        leasehold_tls::install_provider()?;
        // Reading the files blocks, and so does an `auth-provider`.
        let client = run_blocking(|| Client::try_from(config).map_err(error::from_setup)).await?;
        Ok(Self { client, route: Route::Own(cluster.clone(), endpoint) })
    }

    /// Makes the next pool prefer another address.
    pub(super) fn mark_bad(&self) {
        if let Route::Own(cluster, Some(endpoint)) = &self.route {
            cluster.endpoints.mark_bad(endpoint);
        }
    }

    /// Sends a request, retrying only if the server rejects the token and another one is available.
    /// An [error page](error_page) is returned as an error.
    pub(super) async fn send(&self, request: &Request<Bytes>) -> Result<Response<Body>> {
        let Route::Own(cluster, _) = &self.route else { return self.send_once(request, None).await };

        if let Some(secret) = &cluster.token {
            secret.log_in(|token| self.send_once(request, Some(token))).await
        } else if let Some(plugin) = &cluster.plugin {
            // A new certificate only takes effect in the next pool, which is created after a
            // refusal.
            plugin.log_in(|json| self.send_once(request, Credential::parse(&json).token)).await
        } else {
            self.send_once(request, None).await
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

        let sending = self.client.send(Request::from_parts(head, body));
        let mut response = error::catch_panic(sending).await.map_err(failed)?;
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
    async fn resolving_a_proxy_url_preserves_its_credentials() {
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

//! Valid and invalid test certificates for authorities, servers and clients.

use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};

/// The host names of test servers.
pub const LOCAL_HOSTS: [&str; 2] = ["127.0.0.1", "localhost"];

/// A certificate authority.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The authority's certificate, in PEM.
    pub pem: String,
}

/// A certificate and its key, in PEM.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// A defect of a server certificate, independent of its issuer.
#[derive(Debug, Clone, Copy)]
pub enum Flaw {
    /// The validity period has ended.
    Expired,
    /// The validity period has not begun.
    NotYetValid,
    /// The certificate is for `server.example`.
    OtherHost,
}

impl Authority {
    /// Creates an authority with a new key.
    pub fn new(name: &str) -> Self {
        let key = key();
        let mut params = params(&[], name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        let pem = params.self_signed(&key).expect("an authority signs itself").pem();
        Self { issuer: Issuer::new(params, key), pem }
    }

    /// Issues a certificate for `hosts`.
    pub fn sign_for(&self, hosts: &[&str]) -> Identity {
        self.sign(params(hosts, hosts.first().copied().unwrap_or_default()))
    }

    /// Issues a certificate for the client `name`.
    pub fn sign_client(&self, name: &str) -> Identity {
        self.sign(params(&[], name))
    }

    /// Issues a certificate that would be valid for [`LOCAL_HOSTS`] without `flaw`.
    pub fn sign_flawed(&self, flaw: Flaw) -> Identity {
        let (mut here, mut there) =
            (params(&LOCAL_HOSTS, LOCAL_HOSTS[0]), params(&["server.example"], "server.example"));
        match flaw {
            Flaw::Expired => {
                (here.not_before, here.not_after) = (date_time_ymd(2000, 1, 1), date_time_ymd(2001, 1, 1))
            }
            Flaw::NotYetValid => {
                (here.not_before, here.not_after) = (date_time_ymd(3000, 1, 1), date_time_ymd(3001, 1, 1))
            }
            Flaw::OtherHost => std::mem::swap(&mut here, &mut there),
        }
        self.sign(here)
    }

    fn sign(&self, params: CertificateParams) -> Identity {
        let key = key();
        let certificate = params.signed_by(&key, &self.issuer).expect("an authority signs").pem();
        Identity { certificate, key: key.serialize_pem() }
    }
}

impl Identity {
    /// Writes the certificate and the key into `dir` and returns their paths.
    pub fn write(&self, dir: &Path, name: &str) -> (PathBuf, PathBuf) {
        let (certificate, key) = (dir.join(format!("{name}.pem")), dir.join(format!("{name}-key.pem")));
        std::fs::write(&certificate, &self.certificate).expect("the certificate is written");
        std::fs::write(&key, &self.key).expect("the key is written");
        (certificate, key)
    }
}

fn key() -> KeyPair {
    KeyPair::generate().expect("a key is made")
}

fn params(hosts: &[&str], name: &str) -> CertificateParams {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let mut params = CertificateParams::new(hosts).expect("the host names are valid");
    // A certificate with the same name as its issuer counts as self-signed.
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

//! Service URLs and passwords.

pub(crate) mod scheme;
pub(crate) mod secret;
pub(crate) mod service_url;

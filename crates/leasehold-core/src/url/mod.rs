//! Service URLs and passwords.

pub(crate) mod credential_file;
pub(crate) mod duration;
pub(crate) mod scheme;
pub(crate) mod secret;
pub(crate) mod service_url;

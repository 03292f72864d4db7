//! Service URLs, and the passwords that they name.

pub(crate) mod scheme;
pub(crate) mod secret;
pub(crate) mod service_url;

//! Service URLs and passwords.

pub(crate) mod credential_file;
pub(crate) mod duration;
mod password_callback;
pub(crate) mod scheme;
pub(crate) mod secret;
pub(crate) mod service_url;

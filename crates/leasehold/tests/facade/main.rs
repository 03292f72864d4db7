//! The facade without a server: its types, its URLs, `blocking`, and connectors with more backends.

#[cfg(all(feature = "blocking", feature = "memory"))]
mod blocking;
#[cfg(feature = "memory")]
mod closures;
#[cfg(feature = "memory")]
mod connector;
#[cfg(all(feature = "cron", feature = "memory"))]
mod daylight_saving;
#[cfg(all(unix, feature = "blocking", feature = "memory", feature = "signal"))]
mod signals;
#[cfg(feature = "memory")]
mod text_values;
#[cfg(all(feature = "blocking", feature = "memory", feature = "serde"))]
mod typed_register;
mod types;
mod urls;

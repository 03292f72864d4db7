// The pages link to files so that the links work when browsing the repository. Since Markdown uses
// the first definition of a link, we put `links.txt` before each page to point rustdoc to the API
// items instead.

#![doc = include_str!("links.txt")]
#![doc = include_str!("README.md")]

// First steps
#[cfg(any(feature = "signal", not(doctest)))] // an example needs the feature
pub mod starting {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("starting.md")]
}
pub mod choosing {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("choosing.md")]
}

// Common tasks
pub mod locking {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("locking.md")]
}
#[cfg(any(feature = "zookeeper", not(doctest)))] // an example needs the feature
pub mod fencing {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("fencing.md")]
}
#[cfg(any(feature = "signal", not(doctest)))] // an example needs the feature
pub mod leading {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("leading.md")]
}
pub mod work {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("work.md")]
}
#[cfg(any(all(feature = "cron", feature = "signal"), not(doctest)))] // an example needs both
pub mod jobs {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("jobs.md")]
}
pub mod caching {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("caching.md")]
}
pub mod partitions {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("partitions.md")]
}
pub mod registers {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("registers.md")]
}
#[cfg(any(feature = "cron", not(doctest)))] // an example needs the feature
pub mod testing {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("testing.md")]
}

// Services
pub mod etcd {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("etcd.md")]
}
pub mod zookeeper {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("zookeeper.md")]
}
pub mod postgres {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("postgres.md")]
}
pub mod redis {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("redis.md")]
}
pub mod kubernetes {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("kubernetes.md")]
}
pub mod sqlite {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("sqlite.md")]
}
pub mod connecting {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("connecting.md")]
}

// Running in production
pub mod operating {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("operating.md")]
}
pub mod cli {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("cli.md")]
}
pub mod timeouts {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("timeouts.md")]
}
#[cfg(any(feature = "signal", not(doctest)))] // an example needs the feature
pub mod shutdown {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("shutdown.md")]
}
pub mod scaling {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("scaling.md")]
}
pub mod migrating {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("migrating.md")]
}
pub mod upgrading {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("upgrading.md")]
}
pub mod walkthrough {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("walkthrough.md")]

    /// The program used in the walkthrough.
    ///
    /// ```ignore
    #[doc = include_str!("fenced_job.rs")]
    /// ```
    pub mod program {}
}

// Reference
pub mod limits {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("limits.md")]
}
pub mod errors {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("errors.md")]
}
pub mod architecture {
    // rustdoc doesn't copy images, so the diagram is inlined. An HTML comment hides the top of the
    // page.
    #![doc = include_str!("links.txt")]
    #![doc = "# Architecture\n\n<div>"]
    #![doc = include_str!("architecture.svg")]
    #![doc = "</div>\n\n<!--"]
    #![doc = include_str!("architecture.md")]
}
pub mod evidence {
    #![doc = include_str!("links.txt")]
    #![doc = include_str!("evidence.md")]
}

// The examples in the repository's README are doc tests.
#[cfg(all(doctest, feature = "cron", feature = "signal"))]
#[doc = include_str!(concat!("../../", env!("CARGO_PKG_README")))]
mod readme {}

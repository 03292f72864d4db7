//! A baseline ("the floor" in the results) is the minimum cost of an uncontended lock on a service,
//! measured with direct requests. It cannot wait for a holder.

pub(crate) mod etcd;
pub(crate) mod postgres;
pub(crate) mod redis;
pub(crate) mod sqlite;
pub(crate) mod zookeeper;

/// The same length as leasehold's values.
const VALUE: &[u8] =
    b"host=a%2Dserver%2Din%2Da%2Drack&pid=12345&since=1764181234567&purpose=&job=0123456789ab";

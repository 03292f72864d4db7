//! Network partitions between servers.
//!
//! Each server runs in its own network namespace, and a bridge connects the namespaces. A test can
//! drop the packets between any two servers while clients stay connected.
//!
//! ```no_run
//! # async fn test() {
//! use leasehold_testkit::network::Network;
//! use leasehold_testkit::servers::{EtcdCluster, ServerOptions};
//!
//! let network = Network::start(3);
//! let cluster = EtcdCluster::start(ServerOptions::default().network(&network)).await;
//! network.isolate(cluster.leader().await); // from the other two; clients still reach it
//! // … the others elect a leader …
//! network.heal();
//! # }
//! ```
//!
//! This module needs root, kernel support for network namespaces, bridges and nftables, and the
//! Debian packages `iproute2` and `nftables`. A missing requirement causes a panic that
//! names it; tests are never skipped. All addresses are in 198.18.0.0/16. There is no route between
//! a namespace and another machine.
//!
//! # Implementation
//!
//! 1. A member is a namespace that a veth pair connects to the bridge. Processes on the host reach
//!    the members through the bridge's own address.
//! 2. Each namespace has an nftables set of blocked source addresses, so a cut in both directions
//!    changes two sets.
//! 3. Only incoming packets are dropped, so the sender sees packet loss. Dropping an *outgoing*
//!    packet would make the sender's call fail instead.
//! 4. The rules are deleted with their namespaces. The host's rules are not changed.
//!
//! Dropping the last handle removes the namespaces and the bridge. Each server in the network keeps
//! a handle. See `names` for the cleanup after a crash.

mod names;
mod subnet;
mod tool;

use std::ffi::OsString;
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::sync::Arc;

use names::Names;
use subnet::Subnet;
use tool::{IP, IP_IGNORING_ERRORS, NFT};

/// The rules that drop packets from blocked addresses. The set starts empty.
const RULES: &str = "table inet leasehold {
    set silenced { type ipv4_addr; }
    chain arriving { type filter hook input priority 0; policy accept; ip saddr @silenced drop; }
}
";

/// A network of members that reach each other and the host until a link is cut. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Network {
    shared: Arc<NetworkResources>,
}

#[derive(Debug)]
struct NetworkResources {
    names: Names,
    subnet: Subnet,
    members: usize,
}

impl Network {
    /// Creates a network of at most 9 members. Also removes networks left by dead processes.
    ///
    /// # Panics
    /// If a [requirement](self) is missing, or if `members` is 0 or more than 9.
    pub fn start(members: usize) -> Self {
        assert!((1..=9).contains(&members), "a network of {members} members");
        let uid = rustix::process::geteuid();
        assert!(uid.is_root(), "network namespaces need root, but the effective user id is {}", uid.as_raw());
        tool::assert_installed();
        let names = Names::next();
        let subnet = Subnet::reserve().expect("a subnet is free");
        // If `build` panics, dropping `network` removes the parts already created.
        let network = Self { shared: Arc::new(NetworkResources { names, subnet, members }) };
        network.build();
        network
    }

    /// Returns the number of members.
    pub fn members(&self) -> usize {
        self.shared.members
    }

    /// Returns the address at which the host and the other members reach `member`.
    ///
    /// # Panics
    /// If there is no such member.
    pub fn address(&self, member: usize) -> Ipv4Addr {
        self.assert_member(member);
        self.shared.subnet.member(member)
    }

    /// Returns the host's address in this network, which is the source address of clients.
    pub fn host(&self) -> Ipv4Addr {
        self.shared.subnet.host()
    }

    /// Returns a prefix that makes a command line run in the member's namespace. The spawned
    /// process id is the id of the program itself.
    ///
    /// # Panics
    /// If there is no such member.
    pub fn command_prefix(&self, member: usize) -> Vec<OsString> {
        self.assert_member(member);
        let namespace = self.shared.names.namespace_path(member);
        vec!["nsenter".into(), format!("--net={}", namespace.display()).into()]
    }

    /// Drops all packets between two members. Connections stay open but receive nothing.
    ///
    /// # Panics
    /// If there is no such member, or `nft` fails.
    pub fn cut(&self, one: usize, other: usize) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Drops the packets that `from` sends to `to`. The opposite direction is not affected.
    ///
    /// # Panics
    /// If there is no such member, or `nft` fails.
    pub fn cut_one_way(&self, from: usize, to: usize) {
        self.drop_packets_from(to, &[self.address(from)]);
    }

    /// Cuts a member off from all other members. Its clients stay connected.
    ///
    /// # Panics
    /// If there is no such member, or `nft` fails.
    pub fn isolate(&self, member: usize) {
        let others: Vec<usize> = (0..self.members()).filter(|other| *other != member).collect();
        let addresses: Vec<_> = others.iter().map(|other| self.address(*other)).collect();
        self.drop_packets_from(member, &addresses);
        for other in others {
            self.cut_one_way(member, other);
        }
    }

    /// Drops the packets from the host to a member, so its clients get no more replies.
    ///
    /// # Panics
    /// If there is no such member, or `nft` fails.
    pub fn cut_clients(&self, member: usize) {
        self.drop_packets_from(member, &[self.host()]);
    }

    /// Ends all cuts. Senders retransmit the dropped packets, which can take several seconds after
    /// a long cut.
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn heal(&self) {
        for member in 0..self.members() {
            self.run_inside(member, NFT, "flush set inet leasehold silenced\n");
        }
    }

    fn drop_packets_from(&self, member: usize, addresses: &[Ipv4Addr]) {
        let list: Vec<_> = addresses.iter().map(Ipv4Addr::to_string).collect();
        if !list.is_empty() {
            self.run_inside(
                member,
                NFT,
                &format!("add element inet leasehold silenced {{ {} }}\n", list.join(", ")),
            );
        }
    }

    fn run_inside(&self, member: usize, tool: &[&str], lines: &str) {
        let mut words = self.command_prefix(member);
        words.extend(tool.iter().map(OsString::from));
        tool::run(&words, lines).expect("this machine supports network namespaces with nftables");
    }

    fn assert_member(&self, member: usize) {
        assert!(member < self.members(), "member {member} of a network of {}", self.members());
    }

    fn build(&self) {
        let (names, bridge) = (self.shared.names, self.shared.names.bridge());
        let mut lines = String::new();
        let _ = writeln!(lines, "link add {bridge} type bridge");
        let _ = writeln!(lines, "address add {}/24 dev {bridge}", self.shared.subnet.host());
        let _ = writeln!(lines, "link set {bridge} up");
        for member in 0..self.shared.members {
            let (namespace, cable) = (names.namespace(member), names.veth(member));
            let _ = writeln!(lines, "netns add {namespace}");
            let _ = writeln!(lines, "link add {cable} type veth peer name eth0 netns {namespace}");
            let _ = writeln!(lines, "link set {cable} master {bridge} up");
        }
        tool::run(IP, &lines).expect("this machine supports network namespaces joined by a bridge");
        for member in 0..self.members() {
            let address = self.address(member);
            let lines = format!("link set lo up\naddress add {address}/24 dev eth0\nlink set eth0 up\n");
            self.run_inside(member, IP, &lines);
            self.run_inside(member, NFT, RULES);
        }
    }
}

impl Drop for NetworkResources {
    fn drop(&mut self) {
        let mut lines = String::new();
        for member in 0..self.members {
            // Delete the veth explicitly: an unclosed connection keeps the namespace alive, and
            // with it the veth.
            let _ = writeln!(lines, "link del {}", self.names.veth(member));
            let _ = writeln!(lines, "netns del {}", self.names.namespace(member));
        }
        let _ = writeln!(lines, "link del {}", self.names.bridge());
        // Some parts are missing if `build` failed. `drop` cannot report other errors.
        let _ = tool::run(IP_IGNORING_ERRORS, &lines);
    }
}

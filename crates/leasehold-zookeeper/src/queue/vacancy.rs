//! Checks that a path shared with another client has no holder that a listing would miss.
//!
//! The holder may use another library or recipe. We only report a queue as empty if no node at its
//! path could be that client's: none that the layout calls [foreign](Child::Foreign), and none that
//! it ignores but that is ephemeral or has children, like the `leases` of Curator's semaphore.
//! Likewise, the first entry may only be a waiter if a foreign ephemeral node is older.

use leasehold_core::backend::{BackendError, BackendErrorKind, Entry, ForeignQueueLayout, KeyKind, quoted};
use zookeeper_client::{Error, Stat};

use crate::connection::Request;
use crate::layout::listing::as_unsigned;
use crate::layout::{Child, Directory, Layout, SUPPORTED_LAYOUTS};

/// Fails with `Corrupt` if the directory has a node that may be a holder, but isn't an entry.
/// `first` is the queue's first entry.
pub(super) async fn check(
    request: &Request<'_>,
    directory: &Directory,
    first: Option<&Entry>,
) -> Result<(), BackendError> {
    let Directory { path, layout } = directory;
    if *layout == Layout::Native {
        return Ok(());
    }

    let children = match request.reply(request.client().list_children(path)).await {
        Ok(children) => children,
        Err(Error::NoNode) => return Ok(()),
        Err(error) => return Err(request.read_error(error)),
    };

    let mut suspects = Vec::new();
    for child in children {
        match (layout.parse_name(&child), first) {
            (Child::Entry(_), _) | (Child::Ignored, Some(_)) => {}
            (Child::Ignored, None) | (Child::Foreign, Some(_)) => suspects.push(child),
            (Child::Foreign, None) => return Err(unrecognised(directory, &child)),
        }
    }

    let paths: Vec<_> = suspects.iter().map(|child| format!("{path}/{child}")).collect();
    let nodes = request.read_values(&paths).await?;
    for (child, node) in suspects.iter().zip(nodes) {
        match node {
            Ok((_, stat)) if !may_hold(&stat, first) => {}
            Err(Error::NoNode) => {}
            Ok(_) | Err(_) => return Err(unrecognised(directory, child)),
        }
    }
    Ok(())
}

fn may_hold(node: &Stat, first: Option<&Entry>) -> bool {
    let is_ephemeral = node.ephemeral_owner != 0;
    match first {
        Some(first) => is_ephemeral && as_unsigned(node.czxid) < first.order,
        None => is_ephemeral || node.num_children > 0,
    }
}

fn unrecognised(Directory { path, layout }: &Directory, child: &str) -> BackendError {
    let kind = BackendErrorKind::Corrupt;
    let message = format!(
        "{path} contains {}, which does not fit this recipe in {}, so the lock may be held",
        quoted(child),
        layout.display_name()
    );

    let remedy = match options_for(child) {
        Some(options) => format!("use who or force-release with {options}"),
        None => "check the path, or inspect the node with zkCli.sh".to_owned(),
    };
    BackendError::new(kind, message).with_remedy(kind, &remedy)
}

/// Returns the CLI's options for the recipe that `child` is an entry of. A semaphore has none,
/// because it doesn't store its limit.
fn options_for(child: &str) -> Option<String> {
    SUPPORTED_LAYOUTS.iter().find_map(|&(client, kind)| {
        let recipe = match kind {
            KeyKind::Mutex => "mutex",
            KeyKind::RwLock => "rw-lock",
            KeyKind::Election => "election",
            _ => return None,
        };

        Layout::of(Some(ForeignQueueLayout::new(client, kind))).parse_entry(child)?;
        Some(format!("--layout {client} --recipe {recipe}"))
    })
}

//! Checks that a path shared with another client is really free.
//!
//! A queue without entries may still be held by a client that uses another library or recipe. We
//! only report it as empty if no node at its path could be that client's: none that the layout
//! calls [foreign](Child::Foreign), and no ephemeral node that it ignores.

use leasehold_core::backend::{BackendError, BackendErrorKind, ForeignQueueLayout, KeyKind, quoted};
use zookeeper_client::Error;

use crate::connection::Request;
use crate::layout::{Child, Directory, Layout, SUPPORTED_LAYOUTS};

/// Fails with `Corrupt` if the directory has a node that may be a holder, but isn't an entry.
pub(super) async fn check(request: &Request<'_>, directory: &Directory) -> Result<(), BackendError> {
    let Directory { path, layout } = directory;
    if *layout == Layout::Native {
        return Ok(());
    }

    let children = match request.reply(request.client().list_children(path)).await {
        Ok(children) => children,
        Err(Error::NoNode) => return Ok(()),
        Err(error) => return Err(request.read_error(error)),
    };

    let mut ignored = Vec::new();
    for child in children {
        match layout.parse_name(&child) {
            Child::Entry(_) => {}
            Child::Ignored => ignored.push(child),
            Child::Foreign => return Err(unrecognised(directory, &child)),
        }
    }

    let paths: Vec<_> = ignored.iter().map(|child| format!("{path}/{child}")).collect();
    let nodes = request.read_values(&paths).await?;
    for (child, node) in ignored.iter().zip(nodes) {
        match node {
            Ok((_, stat)) if stat.ephemeral_owner == 0 => {}
            Err(Error::NoNode) => {}
            Ok(_) | Err(_) => return Err(unrecognised(directory, child)),
        }
    }
    Ok(())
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

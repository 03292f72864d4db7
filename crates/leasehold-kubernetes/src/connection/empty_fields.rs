//! Treats an empty field as unset, as `kubectl` does.
//!
//! `kube` takes an empty string for a value, so `token: ""` would hide the user's `tokenFile`, and
//! `current-context: ""` the context of the next file.

use kube::config::Kubeconfig;
use serde_json::{Value, json};

/// Fields that `kube` requires, even if they are empty.
const REQUIRED: [&str; 3] = ["name", "cluster", "extension"];

/// Fields whose content is meant for a credential plugin.
const OPAQUE: [&str; 2] = ["env", "extension"];

/// Parses the documents of a kubeconfig file, leaving out their empty fields.
pub(super) fn parse_kubeconfig(text: &str) -> Result<Vec<Kubeconfig>, serde_saphyr::Error> {
    // Only a typed parse can locate an error or read `name: 1` as text. However, it rejects some
    // empty fields, such as `interactiveMode: ""`.
    let typed = serde_saphyr::from_multiple::<Kubeconfig>(text);
    let mut documents = match &typed {
        Ok(documents) => json!(documents),
        Err(_) => Value::Array(serde_saphyr::from_multiple(text)?),
    };

    remove(&mut documents);
    serde_json::from_value(documents).or(typed)
}

/// Removes the fields that are null or an empty string, at any depth.
pub(super) fn remove(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove),
        Value::Object(fields) => {
            fields.retain(|name, field| !is_unset(name, field));
            for (_, field) in fields.iter_mut().filter(|(name, _)| !OPAQUE.contains(&name.as_str())) {
                remove(field);
            }
        }
        _ => {}
    }
}

fn is_unset(name: &str, field: &Value) -> bool {
    let is_empty = field.is_null() || field == "";
    is_empty && !REQUIRED.contains(&name)
}

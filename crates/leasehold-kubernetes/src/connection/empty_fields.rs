//! Treats an empty field as unset, as `kubectl` does.
//!
//! `kube` takes an empty string for a value, so `token: ""` would hide the user's `tokenFile`, and
//! `current-context: ""` the context of the next file. Among a credential plugin's arguments and
//! variables, an empty string is a value, and so is a null.

use kube::config::Kubeconfig;
use serde_json::{Value, json};

/// Fields that `kube` requires, even if they are empty.
const REQUIRED: [&str; 3] = ["name", "cluster", "extension"];

/// Fields whose content is meant for a credential plugin.
const OPAQUE: [&str; 2] = ["env", "extension"];

/// Parses the documents of a kubeconfig file, leaving out their empty fields.
pub(super) fn parse_kubeconfig(text: &str) -> Result<Vec<Kubeconfig>, serde_saphyr::Error> {
    // Only a typed parse can locate an error or read `name: 1` as text. However, it rejects some
    // empty fields, such as `interactiveMode: ""` and a null argument.
    let typed = serde_saphyr::from_multiple::<Kubeconfig>(text);
    let mut documents = match &typed {
        Ok(documents) => json!(documents),
        Err(_) => Value::Array(serde_saphyr::from_multiple(text)?),
    };

    for document in documents.as_array_mut().into_iter().flatten() {
        for user in items(document, "/users") {
            fill_plugin_fields(user);
        }
    }

    remove(&mut documents);
    serde_json::from_value(documents).or(typed)
}

/// Gives a user's credential plugin an empty string for each null argument or variable. Without it,
/// the plugin would see its arguments shifted or inherit our variable, and might log in elsewhere.
fn fill_plugin_fields(user: &mut Value) {
    let fill = |value: &mut Value| {
        if value.is_null() {
            *value = json!("");
        }
    };

    items(user, "/user/exec/args").for_each(fill);
    for variable in items(user, "/user/exec/env") {
        if variable.is_null() {
            *variable = json!({});
        } else if variable.is_object() {
            fill(&mut variable["name"]);
            fill(&mut variable["value"]);
        }
    }
}

/// Returns the items of the list at a JSON pointer, if there is one.
fn items<'a>(value: &'a mut Value, pointer: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    value.pointer_mut(pointer).and_then(Value::as_array_mut).into_iter().flatten()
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

#[cfg(test)]
mod tests {
    use super::*;

    const NULLS: [&str; 4] = ["", "~", "null", "NULL"];

    #[test]
    fn a_null_argument_or_variable_of_a_plugin_is_empty() {
        let parse = |empty: &str| {
            let plugin = format!(
                "users:\n- name: cloud\n  user:\n    exec:\n      command: login\n      args:\n      - --profile\n      \
                 - {empty}\n      - get\n      env:\n      - name: PROFILE\n        value: {empty}\n      - name: ZONE\n"
            );
            json!(parse_kubeconfig(&plugin).unwrap())[0]["users"][0]["user"]["exec"].take()
        };

        for empty in NULLS.into_iter().chain(["''"]) {
            let plugin = parse(empty);
            assert_eq!(plugin["args"], json!(["--profile", "", "get"]), "{empty}");
            assert_eq!(
                plugin["env"],
                json!([{"name": "PROFILE", "value": ""}, {"name": "ZONE", "value": ""}]),
                "{empty}"
            );
        }
    }

    #[test]
    fn a_null_never_names_a_cluster() {
        for null in NULLS {
            for contexts in
                ["- name: lab\n  context:\n    cluster: @", "- name: @\n  context:\n    cluster: prod"]
            {
                let text = format!(
                    "users:\n- name: a\n  user:\n    exec:\n      args: [~]\ncontexts:\n{contexts}\n"
                );
                assert!(parse_kubeconfig(&text.replace('@', null)).is_err(), "{contexts} with {null:?}");
            }
        }
    }
}

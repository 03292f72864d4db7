//! Text is accepted as `&str`, `&String` and `String`, also in a spawned task.

use std::borrow::Cow;
use std::sync::Arc;

use leasehold::composite::MultiLock;
use leasehold::{Bytes, Error, IntoValue};

/// Passes `$text` as a URL, a name, a label and each kind of value. `$owned` is the same text.
macro_rules! pass_everywhere {
    ($owned:ident, $text:expr) => {{
        let coordinator = leasehold::connect($text).await?;

        let election = coordinator.election($text).value($text);
        let leadership = election.clone().value($text).campaign().await?;
        leadership.set_value($text).await?;
        let leader = election.leader().await?.unwrap();
        assert_eq!(
            (leader.value(), leader.fencing_token()),
            (&$owned.clone().into(), leadership.fencing_token())
        );

        let group = coordinator.group($text);
        let membership = group.join($text).await?;
        membership.set_value($text).await?;
        let member = group.members().await?.remove(0);
        assert_eq!((member.value(), member.fencing_token()), (leader.value(), membership.fencing_token()));
        group.join_persistent($text).await?.set_value($text);
        group.partition([$text])?.value($text).set_items([$text])?;

        let register = coordinator.register($text);
        let version = register.write($text).await?;
        assert!(register.compare_and_set(version, $text).await? > version);
        assert_eq!(register.read().await?.unwrap().value, $owned);

        let guard = MultiLock::new().member($text, coordinator.mutex($text)).lock().await?;
        assert!(guard.member($text, $text).is_some());
    }};
}

#[tokio::test]
async fn string_arguments_can_be_borrowed_or_owned() {
    let task = tokio::spawn(async {
        let url = String::from("memory://slice");
        pass_everywhere!(url, url.as_str());
        let url = String::from("memory://reference");
        pass_everywhere!(url, &url);
        let url = String::from("memory://owned");
        pass_everywhere!(url, url.clone());
        Ok::<_, Error>(())
    });
    task.await.unwrap().unwrap();
}

#[test]
fn other_string_and_byte_types_are_stored_unchanged() {
    let values: [Bytes; 7] = [
        Arc::<str>::from("ab").into_value(),
        Box::<str>::from("ab").into_value(),
        Cow::from("ab").into_value(),
        Arc::<[u8]>::from(*b"ab").into_value(),
        Cow::from(&b"ab"[..]).into_value(),
        b"ab".to_vec().into_value(),
        0x6162_u16.to_be_bytes().into_value(),
    ];
    assert_eq!(values, ["ab"; 7]);
}

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

fn fails(url: &str) -> String {
    let error = ServiceUrl::parse(url).and_then(|url| url.finish()).expect_err(url);
    assert_eq!(error.kind(), BackendErrorKind::InvalidConfig, "{url}");
    error.to_string()
}

#[test]
fn all_url_components_are_parsed() {
    let url = ServiceUrl::parse("ETCD://me%40x:p%3Aw%2F@a:1,b,[::1]:3/team/prod?ttl=500ms&epoch=7").unwrap();
    assert_eq!(url.scheme, "etcd");
    assert_eq!(url.user_and_password().unwrap(), Some(("me@x", "p:w/".into())));
    assert_eq!(url.hosts, ["a:1", "b", "[::1]:3"]);
    assert_eq!(url.namespace().unwrap().unwrap().as_str(), "team/prod");
    assert_eq!((url.ttl, url.epoch), (Some(Duration::from_millis(500)), Some(7)));
    assert!(ServiceUrl::parse("memory://").unwrap().hosts.is_empty());
}

#[test]
fn take_segment_removes_the_first_path_segment() {
    let taken = |url: &str| {
        let mut url = ServiceUrl::parse(url).unwrap();
        let first = url.take_segment("master").unwrap();
        (first, url.namespace().unwrap().map(|namespace| namespace.as_str().to_owned()))
    };
    assert_eq!(
        taken("redis+sentinel://a/my%2Fmaster/team/prod"),
        ("my/master".into(), Some("team/prod".into()))
    );
    assert_eq!(taken("redis+sentinel://:pw@a/m"), ("m".into(), None));
    assert_eq!(taken("REDISS+Sentinel://:pw@a"), (String::new(), None));
}

#[test]
fn take_number_removes_only_a_numeric_first_segment() {
    for (path, number, namespace) in [
        ("3/prod", Some(3), Some("prod")),
        ("3", Some(3), None),
        ("3a/b", None, Some("3a/b")),
        ("", None, None),
    ] {
        let mut url = ServiceUrl::parse(&format!("a://b/{path}")).unwrap();
        assert_eq!(url.take_number(), number, "{path}");
        assert_eq!(url.namespace().unwrap().as_ref().map(Namespace::as_str), namespace, "{path}");
    }
}

#[test]
fn user_or_password_can_be_omitted() {
    let alone = ServiceUrl::parse("redis://:secret@a").unwrap();
    assert_eq!((alone.user(), alone.password()), (None, Some(&"secret".into())));
    let refused = alone.user_and_password().unwrap_err();
    assert_eq!(refused.kind(), BackendErrorKind::InvalidConfig);
    assert!(!refused.to_string().contains("secret"));
    let user = ServiceUrl::parse("redis://me@a").unwrap();
    assert_eq!(user.user_and_password().unwrap(), Some(("me", "".into())));
    assert_eq!(user.password(), None);
}

#[test]
fn options_are_taken_once_and_leftovers_are_reported() {
    let mut url = ServiceUrl::parse("a://b?tick=2s&flag=true&word=x%26y&word=again").unwrap();
    assert_eq!(url.take_duration("tick").unwrap(), Some(Duration::from_secs(2)));
    assert_eq!(url.take_duration("tick").unwrap(), None);
    assert_eq!(url.take_flag("flag").unwrap(), Some(true));
    assert_eq!(url.take_option("word").as_deref(), Some("x&y"));
    assert!(url.finish().unwrap_err().to_string().contains("\"word\""), "given twice, taken once");
    assert_eq!(url.take_option("word").as_deref(), Some("again"));
    url.finish().unwrap();
    let mut wrong = ServiceUrl::parse("a://b?tick=soon&flag=perhaps").unwrap();
    assert!(wrong.take_duration("tick").unwrap_err().to_string().contains("tick"));
    assert!(wrong.take_flag("flag").unwrap_err().to_string().contains("flag"));
}

#[test]
fn no_password_is_ever_shown() {
    let url = ServiceUrl::parse("etcd://me:secret@a/ns?ttl=1s").unwrap();
    assert_eq!(format!("{url} {url:?}"), "etcd://me:…@a/ns ServiceUrl(etcd://me:…@a/ns)");
    assert_eq!(ServiceUrl::parse("redis://:secret@a").unwrap().to_string(), "redis://:…@a");
    assert_eq!(ServiceUrl::parse("redis://secret@a").unwrap().to_string(), "redis://…@a");
    assert_eq!(ServiceUrl::parse("etcd://me:top/secret").unwrap().to_string(), "etcd://…");

    for bad in [
        "etcd://me:secret%FF@a",
        "etcd:/me:secret@a",
        "e t://me:secret@a",
        "etcd://me:secret@a/a//b",
        "etcd://me:secret@a?x=1",
        "etcd://me:secret/word@a",
        "etcd://me:2/secret@a",
        "etcd://me:x@b/secret@a",
        "etcd://me:secret?w/ord@a",
        "etcd://me:x?y@secret@a",
        "etcd://a:1?password=a&b@secret",
        "redis://a:1,password=secret",
        "redis://a:1;password=secret",
        "pg://a/shop&password=secret",
        "pg://a?password=top&secret",
        "pg://a?password=top&secret=1",
        "pg://a?passwordsecret=1",
        "pg://a?secret==",
        "pg://a?secret",
        "pg://a?ttl=secret",
        "pg://a?sslmode=require,password=secret",
        "pg://a/password=secret",
        "pg://me:x@y?secret=1@a",
        "host=a password=secret",
    ] {
        assert!(!fails(bad).contains("secret"), "{bad}");
    }
}

#[test]
fn password_can_come_from_outside_the_url() {
    let read = |text: &str| {
        let mut url = ServiceUrl::parse(text).unwrap();
        url.read_password().map(|()| url)
    };

    let text = std::env::var("PATH").unwrap();
    let url = read("etcd://me@a?password_env=PATH").unwrap();
    assert_eq!(url.user_and_password().unwrap(), Some(("me", (&text).into())));
    url.finish().unwrap();
    assert!(!format!("{url} {url:?}").contains(&text));
    assert_eq!(read("redis://a?password_env=PATH").unwrap().password(), Some(&(&text).into()));
    assert_eq!(read("etcd://me:pw@a").unwrap().password(), Some(&"pw".into()));

    for bad in [
        "etcd://me:secret@a?password_env=PATH",
        "etcd://me@a?password_env=PATH&password_file=/x",
        "etcd://me@a?password_file=/nowhere/secret",
        "etcd://me@a?password_env=",
        "postgres://me@a?password=secret&password_env=PATH",
    ] {
        let error = read(bad).unwrap_err();
        assert_eq!(error.kind(), BackendErrorKind::InvalidConfig, "{bad}");
        assert!(!error.to_string().contains(&text), "{error}");
    }
    assert!(fails("etcd://me@a?password_env=X").contains("password_env"), "the option was not taken");

    let mut url = ServiceUrl::parse("a://b?x_env=PATH&y=2&z=1&z_file=/x").unwrap();
    assert_eq!(url.take_secret("x").unwrap(), Some((&text).into()));
    assert_eq!(url.take_secret("y").unwrap(), Some("2".into()));
    assert_eq!(url.take_secret("x").unwrap(), None);
    assert!(url.take_secret("z").is_err());
}

#[test]
fn url_typos_are_rejected_instead_of_changing_the_namespace() {
    for typo in ["&ttl=5s", ";ttl=5s", ",ttl=5s", " ttl=5s", "&sslmode=require?read_only=true"] {
        assert!(fails(&format!("etcd://a/prod{typo}")).contains("after a ?"), "{typo}");
    }
    for typo in [" /", " ?ttl=5s", "?root=/app &ttl=5s"] {
        assert!(fails(&format!("etcd://a/prod{typo}")).contains("space"), "{typo}");
    }
    for (path, name) in [("env=prod", "env=prod"), ("r&d", "r&d"), ("a&b%3Dc%20", "a&b=c ")] {
        let url = ServiceUrl::parse(&format!("etcd://me:a&b=c@a,b/{path}")).unwrap();
        assert_eq!(url.namespace().unwrap(), Some(Namespace::parse(name).unwrap()));
    }
}

/// Reads a URL the way a backend with a `root` option and a `mode` setting would.
fn location(text: &str) -> Result<String, BackendError> {
    let mut url = ServiceUrl::parse(text)?;
    let place = match url.scheme() {
        "file" => url.take_file_path()?,
        "sql" => url.take_segment("database")?,
        _ => url.hosts_with_port(1)?.join(","),
    };
    let options = [url.take_option("root"), url.take_setting("mode")];

    url.finish()?;
    Ok(format!("{place} {options:?} {:?} {:?}", url.namespace()?, url.ttl))
}

#[test]
fn whitespace_around_a_url_is_ignored_where_it_cannot_be_part_of_a_name() {
    for url in [
        "kv://a:7",
        "kv://a/",
        "kv://a/prod",
        "kv://a/prod?root=/app&ttl=5s",
        "kv://a/prod?root=/app&mode=fast",
        "sql://a/shop/prod",
        "file:///a.db?namespace=prod",
    ] {
        for (before, after) in
            [("", "\n"), ("", "\r\n"), (" ", " "), ("\u{feff}", "\t"), ("\n\u{a0}\u{202a}", "")]
        {
            assert_eq!(location(&format!("{before}{url}{after}")).unwrap(), location(url).unwrap());
        }
    }
}

#[test]
fn whitespace_that_could_be_part_of_a_name_is_rejected_with_its_encoding() {
    for (url, blanks, encoding) in [
        ("file:///a.db", "\n", "%0A"),
        ("file://a.db", "\r\n", "%0D%0A"),
        ("file:///a.db", " ", "%20"),
        ("file:///a.db?namespace=prod", "\u{a0}", "%C2%A0"),
        ("kv://a/prod?root=/app", "\r", "%0D"),
        ("kv://a/prod", "\u{a0}", "%C2%A0"),
        ("kv://a/prod", "\u{200b}", "%E2%80%8B"),
        ("kv://a/prod", "\u{202c}", "%E2%80%AC"),
        ("file:///a.db", "\u{ad}", "%C2%AD"),
        ("kv://a/prod?root=/app", "\u{2069}", "%E2%81%A9"),
        ("sql://a/shop", "\n", "%0A"),
    ] {
        let separator = if url.contains('?') { '&' } else { '?' };
        for rest in [String::new(), format!("{separator}mode=fast")] {
            let error = location(&format!("{url}{blanks}{rest}")).unwrap_err().to_string();
            assert!(error.ends_with(&format!("write it as {encoding}")), "{url}: {error}");
        }
        assert_ne!(location(&format!("{url}{encoding}")).unwrap(), location(url).unwrap());
    }

    assert!(fails("kv://a?recovery_dir=/run/app\n").contains("%0A"));
    assert!(fails("kv://a?root=/app\r/locks").contains("%0D"));
    assert!(fails("kv://a/team/\u{200b}prod").contains("%E2%80%8B"));
    assert!(fails("kv://a/ prod").contains("%20"));
    assert!(fails("kv://a?root=\u{a0}/app").contains("%C2%A0"));
}

#[test]
fn a_path_after_each_host_is_rejected() {
    for (url, encoding) in [
        ("kv://a:1/prod,b:1/prod", "%2C"),
        ("kv://a/prod,b", "%2C"),
        ("kv://a/,b/", "%2C"),
        ("kv://a/prod;b/prod", "%3B"),
        ("kv://a/prod b/prod", "%20"),
        ("kv://a/prod/ b/prod/", "%20"),
        ("kv://a/prod\u{a0}b/prod", "%C2%A0"),
        ("kv://a:1?root=/app,b:1", "%2C"),
        ("sql://a/shop,b/shop", "%2C"),
    ] {
        let error = location(url).unwrap_err().to_string();
        assert!(error.contains("write the path once") && error.ends_with(encoding), "{url}: {error}");
    }

    for (url, name) in [("kv://a/eu%2Cus", "eu,us"), ("kv://a/my team/prod", "my team/prod")] {
        let namespace = ServiceUrl::parse(url).unwrap().namespace().unwrap();
        assert_eq!(namespace, Some(Namespace::parse(name).unwrap()));
    }
    location("file:///a,b.db?namespace=eu,us").unwrap();
}

#[test]
fn error_names_the_cause_of_a_pasting_slip() {
    for (url, cause) in [
        ("\"kv://a/prod\"", "in quotes"),
        ("‘kv://a/prod’", "in quotes"),
        ("kv://a/prod\"", "a quote"),
        ("kv://a/prod`", "a quote"),
        ("kv://a?root='/app'", "a quote"),
        ("file:///a.db;", "a semicolon"),
        ("file:///a.db,", "a comma"),
        ("file:///a.db?namespace=prod,", "a comma"),
        (r"kv://a/prod \", "a backslash"),
        (r"kv://a/prod\n", "an escaped line break; remove it, or write it as %5Cn"),
        ("jdbc:postgresql://a/shop", "remove jdbc:"),
        ("host=a dbname=shop", "key=value"),
        ("a:6379,ssl=true", "key=value"),
        ("locks.db", "sqlite:///absolute/path"),
        ("kv://a:1,kv://b:1", "second scheme"),
        ("kv://a, b", "host number 2 in the URL contains whitespace"),
        ("kv://a?root=/app,ttl=5s", "with &"),
    ] {
        let error = location(url).unwrap_err().to_string();
        assert!(error.contains(cause), "{url}: {error}");
    }
}

#[test]
fn a_placeholder_is_rejected_in_every_part_that_selects_locks() {
    let places = [
        "kv://a/@",
        "kv://a/team-@/prod?ttl=5s",
        "kv://@/prod",
        "kv://a?root=/@/locks",
        "sql://a/@/prod",
        "sql://a?dbname=@",
        "sql://?host=/run/@",
        "file://@.db",
        "file:///var/@/a.db",
        "file:///a.db?namespace=@",
        "kube://locks?context=@",
        "kube://locks?kubeconfig=/etc/@",
    ];
    let placeholders = [
        ("$STAGE", "$", "%24"),
        ("$_stage", "$", "%24"),
        ("${STAGE}", "$", "%24"),
        ("$(STAGE)", "$", "%24"),
        ("`stage`", "`", "%60"),
        ("{{ .Values.stage }}", "{{", "%7B%7B"),
        ("%i", "%", "%25"),
        ("%STAGE%", "%", "%25"),
        ("%DATE%", "%", "%25"),
        ("%!s(<nil>)", "%", "%25"),
        ("%é", "%", "%25"),
    ];

    for (placeholder, start, encoding) in placeholders {
        for place in places {
            let url = place.replace('@', placeholder);
            let error = ServiceUrl::parse(&url).unwrap_err().to_string();
            assert!(error.ends_with(&format!("write {start} as {encoding}")), "{url}: {error}");
            assert!(!error.to_lowercase().contains("stage"), "{error}");

            ServiceUrl::parse(&url.replace(start, encoding)).unwrap();
        }

        let literal = ServiceUrl::parse(&format!("kv://a/{}", placeholder.replace(start, encoding)));
        assert_eq!(literal.unwrap().namespace().unwrap(), Some(Namespace::parse(placeholder).unwrap()));
    }
}

#[test]
fn an_empty_option_that_selects_locks_is_rejected() {
    for name in ["context", "dbname", "host", "kubeconfig", "namespace", "port", "root"] {
        for options in ["@=", "@=\n", "@=&ttl=5s", "ttl=5s&@=", "@=a&@="] {
            let url = format!("kv://a/b?{}", options.replace('@', name));
            let error = ServiceUrl::parse(&url).unwrap_err().to_string();
            assert!(error.contains(&format!("the {name} URL option is empty")), "{url}: {error}");
        }
    }

    assert!(fails("kv://a?r%6Fot=").contains("is empty"));
    assert!(fails("kv://a/b?root=").contains("write root=/ for ZooKeeper"));
    ServiceUrl::parse("sql://?host=a,,b&port=,7,&password=&application_name=").unwrap();
}

#[test]
fn an_empty_path_segment_causes_a_warning_that_names_the_namespace() {
    let warning = |text: &str| {
        let mut url = ServiceUrl::parse(text).unwrap();
        match url.scheme() {
            "file" => drop(url.take_file_path().unwrap()),
            "sql" => drop(url.take_segment("database").unwrap()),
            _ => drop(url.take_number()),
        }
        url.warning(Some(&url.namespace().unwrap().unwrap_or_default())).map(|finding| finding.description)
    };

    for (url, without_slash, namespace) in [
        ("kv://a/", "kv://a", "leasehold"),
        ("kv://a/?ttl=5s", "kv://a?ttl=5s", "leasehold"),
        ("kv://a/3/", "kv://a/3", "leasehold"),
        ("kv://a/team/\n", "kv://a/team", "team"),
        ("kv://a//prod", "kv://a/prod", "prod"),
        ("sql://a/", "sql://a", "leasehold"),
        ("sql://a/shop/", "sql://a/shop", "leasehold"),
        ("sql://a/shop//prod", "sql://a/shop/prod", "prod"),
        ("file:///var//a.db", "file:///var/a.db", "leasehold"),
        ("file:////a.db?namespace=team/", "file:////a.db?namespace=team", "team"),
        ("file://a.db?namespace=/", "file://a.db", "leasehold"),
    ] {
        let description = warning(url).expect(url);
        assert!(description.ends_with(&format!("the namespace {namespace:?}")), "{url}: {description}");
        assert_eq!(warning(without_slash), None);
    }

    // Removing this slash would turn the namespace into the database.
    assert!(warning("sql://a//prod").unwrap().starts_with("the database in the URL's path is empty"));
}

#[test]
fn an_empty_part_of_a_root_or_an_address_causes_a_warning() {
    let warning = |text| ServiceUrl::parse(text).unwrap().warning(None).map(|finding| finding.description);

    for (url, start, explicit) in [
        ("kv://a?root=/apps/", "the root URL option", "kv://a?root=/apps%2F"),
        ("kv://a?root=/apps//x", "the root URL option", "kv://a?root=/apps/%2Fx"),
        ("kv://a?root=//", "the root URL option", "kv://a?root=/"),
        ("sql://me@:5432/db", "a host", "sql://me@:5432/db?host=/tmp"),
        ("sql://a:/db", "a port", "sql://a:/db?port=7"),
        ("sql://a,[::1]:/db", "a port", "sql://a,,[::1]/db"),
    ] {
        assert!(warning(url).expect(url).starts_with(start), "{url}");
        assert_eq!(warning(explicit), None, "{explicit}");
    }
}

#[test]
fn punctuation_after_a_name_is_rejected_with_its_encoding() {
    let places = ["kv://a/@", "kv://a/@?ttl=5s", "kv://a?root=/@", "sql://a/@", "file://@", "file:///@"];
    let endings = [(".", "%2E"), (")", "%29"), ("]", "%5D"), ("}", "%7D"), ("(", "%28"), ("(eu))", "%29")];

    for place in places.into_iter().chain(["file:///a.db?namespace=@"]) {
        for (ending, encoding) in endings {
            let name = format!("prod{ending}");
            let error = location(&place.replace('@', &name)).unwrap_err().to_string();
            assert!(error.ends_with(&format!("write it as {encoding}")), "{place}, {name}: {error}");

            let literal = format!("{}{encoding}", &name[..name.len() - 1]);
            let fully_encoded = location(&place.replace('@', &encoded(&name))).unwrap();
            assert_eq!(location(&place.replace('@', &literal)).unwrap(), fully_encoded);
        }
    }
}

#[test]
fn passwords_settings_and_ordinary_names_may_contain_dollars_dots_and_brackets() {
    for url in [
        "kv://svc$app:$(a)${b}$c`d`{{e.@a/prod",
        "kv://a?password=$ecret.&sentinel_password={{a)",
        "sql://a/shop?options=-csearch_path%3D$user&application_name=$HOST&sslrootcert=a.",
        "kv://me%:100%@a?password=%i&password_file=%d/pw",
        "kv://a.example.,[::1],[fe80::1%eth0]:7",
        "kv://a.example./v1.2/{prod}",
        "kv://a/prod(eu)?root=/app[1]",
        "kv://a/a)b(c)",
        "kv://a/us$/$5",
        "kube://locks?context=admin.",
        "file://../a.db",
    ] {
        ServiceUrl::parse(url).expect(url);
    }
}

#[test]
fn lists_may_end_with_a_comma_and_names_may_contain_joiners() {
    for url in ["kv://a,b,/prod", "kv://?host=a,b&port=7,", "kv://a/می\u{200c}رود", "kv://a?root=/my%2Capp"]
    {
        ServiceUrl::parse(url).unwrap().namespace().unwrap();
    }
}

#[test]
fn error_names_the_invalid_part() {
    assert!(fails("localhost:2379").contains("scheme"));
    assert!(fails("etcd://:@a").contains("no user"));
    assert!(fails("etcd://@a").contains("no user"));
    assert!(fails("etcd://a?ttl=fast").contains("ttl"));
    assert!(fails("etcd://a?epoch=-1").contains("epoch"));
    assert!(fails("etcd://a?tls=yes").contains("\"tls\""));
    assert!(fails("etcd://a/x%00").contains("namespace"));
    assert!(fails("pg://a?schema=public?sslmode=require").contains("with &"));
    assert!(fails("redis://a/#insecure").contains("fragment"));
    assert_eq!(
        ServiceUrl::parse("pg://me:a#b?c[d]@a/x?ttl=1s").unwrap().password(),
        Some(&"a#b?c[d]".into())
    );
    assert!(fails("etcd://a/x@y").contains("%40"));
    let team = ServiceUrl::parse("etcd://a/x%40y?mail=b@c").unwrap();
    assert_eq!(team.namespace().unwrap(), Some(Namespace::parse("x@y").unwrap()));
}

#[test]
fn hosts_get_the_default_port_and_invalid_hosts_are_rejected() {
    let hosts = |hosts: &str| ServiceUrl::parse(&format!("etcd://{hosts}")).unwrap().hosts_with_port(2379);
    assert_eq!(hosts("a,b:1,[::1],[::1]:7").unwrap(), ["a:2379", "b:1", "[::1]:2379", "[::1]:7"]);
    for bad in ["", ",", "a:", "a:0", "a:+1", "a:99999", "::1", "a:b:1", "[]:1", "a b", "a[0]:1"] {
        assert_eq!(hosts(bad).unwrap_err().kind(), BackendErrorKind::InvalidConfig, "{bad}");
    }
}

/// Generates URL parts, with many URL delimiters and arbitrary characters.
fn texts() -> impl Strategy<Value = String> {
    prop_oneof!["[a-z0-9:/?#@%&=,.\\[\\] +-]{0,40}", "\\PC{0,20}", any::<String>()]
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

fn millis() -> impl Strategy<Value = Duration> {
    (0..1_000_000_000_u64).prop_map(Duration::from_millis)
}

proptest! {
    #[test]
    fn arbitrary_text_is_parsed_or_rejected_cleanly(text in texts(), scheme in "(etcd|redis|zookeeper)://") {
        for text in [text.clone(), format!("{scheme}{text}")] {
            match ServiceUrl::parse(&text) {
                Ok(url) => {
                    prop_assert!(url.hosts.iter().all(|host| !host.is_empty() && !host.contains([',', '/', '?', '@'])));
                    let is_sound = url.backend_options.is_empty() && url.namespace().is_ok();
                    prop_assert_eq!(url.finish().is_ok(), is_sound);
                    prop_assert!(url.to_string().starts_with(url.scheme()));
                    for host in url.hosts_with_port(1).into_iter().flatten() {
                        let port = host.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
                        prop_assert!(port.is_some_and(|port| port > 0), "{}", host);
                    }
                }
                Err(error) => prop_assert_eq!(error.kind(), BackendErrorKind::InvalidConfig),
            }
        }
    }

    #[test]
    fn all_url_components_round_trip(
        user in "\\PC{1,12}",
        password in "\\PC{1,12}",
        hosts in vec("[a-z0-9.-]{1,9}(:[1-9][0-9]{0,3})?", 1..4),
        namespace in vec("[^/\\p{Cc}]{1,8}", 1..4),
        ttl in millis(),
        epoch: u32,
        (name, value) in ("x[a-z]{0,9}", any::<String>()),
    ) {
        let path = namespace.join("/");
        let namespace = Namespace::parse(&path).unwrap();
        let ttl_text = humantime::format_duration(ttl).to_string();
        let [user_text, password_text, path, ttl_text, value_text] =
            [&user, &password, &path, &ttl_text, &value].map(|part| encoded(part));
        let authority = format!("{user_text}:{password_text}@{}", hosts.join(","));
        let options = format!("ttl={ttl_text}&epoch={epoch}&{name}={value_text}");
        let mut url = ServiceUrl::parse(&format!("ETCD://{authority}/{path}?{options}")).unwrap();
        prop_assert_eq!(url.user_and_password().unwrap(), Some((&*user, password.into())));
        prop_assert_eq!((url.scheme(), url.hosts()), ("etcd", &hosts[..]));
        prop_assert_eq!(url.namespace().unwrap(), Some(namespace));
        prop_assert_eq!((url.ttl, url.epoch), (Some(ttl), Some(epoch)));
        prop_assert_eq!(url.take_option(&name), Some(value));
        prop_assert!(url.finish().is_ok());
    }

    /// Corrupts each part in turn. The error must name the part and hide the password.
    #[test]
    fn errors_name_the_invalid_part_without_leaking_the_password(junk in "[g-zG-Z]{1,9}", secret in "S[0-9]{12}") {
        let whole = |scheme: &str, user: &str, path: &str, option: &str| {
            format!("{scheme}://{user}:{secret}@a:1/{path}?{option}")
        };
        let spoiled = [
            ("scheme", whole(&format!("{junk}_"), "u", "n", "")),
            ("user", whole("etcd", "u%FF", "n", "")),
            ("password", format!("etcd://u:{secret}%FF{junk}@a:1/n")),
            ("namespace", whole("etcd", "u", &format!("{junk}//{junk}"), "")),
            ("ttl", whole("etcd", "u", "n", &format!("ttl={junk}"))),
            ("connect_timeout", whole("etcd", "u", "n", &format!("connect_timeout={junk}"))),
            ("request_timeout", whole("etcd", "u", "n", "request_timeout=")),
            ("epoch", whole("etcd", "u", "n", &format!("epoch={junk}"))),
            ("option", whole("etcd", "u", "n", &format!("{junk}%FF=1"))),
            (junk.as_str(), whole("etcd", "u", "n", &format!("{junk}=1"))),
        ];

        for (part, url) in spoiled {
            let error = fails(&url);
            prop_assert!(error.contains(part), "{}: {}", url, error);
            prop_assert!(!error.contains(&secret), "{}", error);
        }

        let alone = ServiceUrl::parse(&whole("etcd", "", "n", "")).unwrap();
        let error = alone.user_and_password().unwrap_err().to_string();
        prop_assert!(error.contains("no user") && !error.contains(&secret), "{}", error);
    }
}

#[test]
fn file_urls_take_relative_or_absolute_paths_and_a_namespace_option() {
    for (text, path, namespace) in [
        ("f://a.db", "a.db", None),
        ("f://../x/a.db?namespace=team/prod", "../x/a.db", Some("team/prod")),
        ("f:///var/a,b/%40%20%3F.db?ttl=1s", "/var/a,b/@ ?.db", None),
    ] {
        let mut url = ServiceUrl::parse(text).unwrap();
        assert_eq!(url.take_file_path().unwrap(), path);
        assert_eq!(url.namespace().unwrap().as_ref().map(Namespace::as_str), namespace);
        url.finish().unwrap();
    }
    for text in ["f://", "f:///", "f:///a/", "f://a/", "f://host:1/a", "f://me@a.db", "f://a,b.db"] {
        let error = ServiceUrl::parse(text).unwrap().take_file_path().unwrap_err();
        assert_eq!(error.kind(), BackendErrorKind::InvalidConfig, "{text}");
    }
}

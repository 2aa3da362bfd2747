//! Tests the Omaha client against a mock server, which selects the node's next release and receives
//! its progress events.

use std::{fs, path::Path};

use lockkeeper_config::settings::{Channel, Pacer};
use lockkeeper_core::{
    channel::{
        omaha::{
            news::News,
            response::{Offer, Response},
            when::When,
        },
        paced::Paced,
    },
    cycle::state::Cause,
};
use lockkeeper_download::omaha::{Client, Server, Update};
use semver::Version;
use tempfile::TempDir;

use super::{
    lab::Lab,
    omaha_server::{APP, Omaha, Status, TRACK, answer},
    pacing::target,
};

const NODE: &str = "00112233445566778899aabbccddeeff";

/// A node's Omaha client and the mock server that it talks to.
struct Talk {
    dir: TempDir,
    omaha: Omaha,
    client: Client,
    server: Server,
}

impl Talk {
    async fn new() -> Self {
        let (dir, omaha) = (tempfile::tempdir().unwrap(), Omaha::start().await);
        let client = client(&dir, NODE);
        let server = server(&omaha, APP);
        Self { dir, omaha, client, server }
    }

    async fn ask(&self, current: &str) -> Result<Paced, String> {
        self.client
            .ask(&self.server, Some(&version(current)), Update::Wanted, When::Now)
            .await
            .map_err(|error| error.to_string())
    }

    /// Runs an update check. Returns the versions that the server allows, and its reason if it
    /// holds the node back.
    async fn asked(&self, current: &str) -> (Vec<String>, String) {
        let paced = self.ask(current).await.unwrap();
        (paced.versions.iter().map(ToString::to_string).collect(), paced.why.unwrap_or_default())
    }

    async fn tell(&self, news: &[News]) {
        for news in news {
            self.client.tell(&self.server, *news).await.unwrap();
        }
    }

    fn status(&self) -> Status {
        self.omaha.with(|fleet| fleet.nodes[NODE].status)
    }
}

fn client(dir: &TempDir, node: &str) -> Client {
    Client::new(node.to_owned(), "web-1".to_owned(), dir.path().join(node).join("omaha.json"))
}

fn server(omaha: &Omaha, app: &str) -> Server {
    let pacer = Pacer::Omaha { url: omaha.url.clone(), app: app.to_owned() };
    let channel = Channel {
        name: TRACK.to_owned(),
        urls: Vec::new(),
        root: "/nonexistent".into(),
        ca_file: None,
        pacer: Some(pacer),
        within: None,
    };
    Server::of(&channel).unwrap()
}

fn version(text: &str) -> Version {
    Version::parse(text).unwrap()
}

#[tokio::test]
async fn of_what_the_channel_has_only_what_the_server_offers_is_taken() {
    let lab = Lab::new().await;
    lab.publish("1.1.0").await;
    lab.publish("1.2.0").await;
    let talk = Talk::new().await;
    let one = version("1.0.0");
    talk.omaha.offer("1.1.0");
    talk.omaha.with(|fleet| fleet.poll = Some(900));
    let paced = talk.ask("1.0.0").await.unwrap();
    assert_eq!(paced.wait, Some(900));
    let by = talk.omaha.url.clone();
    let (found, held) = target(&lab, &one, paced).await;
    assert_eq!(found.as_deref(), Some("1.1.0"));
    assert_eq!(held, [format!("1.2.0 is not what {by} lets this node have now: it offers 1.1.0")]);
    // The server cannot make the node take an unsigned release or an older one.
    for other in ["9.0.0", "0.9.0"] {
        let paced = Paced { versions: [version(other)].into(), ..Paced::default() };
        assert_eq!(target(&lab, &one, paced).await.0, None);
    }
    talk.omaha.is_content();
    assert_eq!(talk.omaha.with(|fleet| fleet.pings), 1);
}

#[tokio::test]
async fn an_update_goes_from_its_offer_to_its_end_though_the_server_is_asked_on_the_way() {
    let talk = Talk::new().await;
    talk.omaha.offer("1.1.0");
    assert_eq!(talk.asked("1.0.0").await.0, ["1.1.0"]);
    assert_eq!(talk.asked("1.0.0").await.0, ["1.1.0"], "a granted update must be offered again");
    talk.tell(&[News::Begun, News::Downloaded]).await;
    assert_eq!(talk.status(), Status::Downloaded);
    // The node checks again while it waits for its window. A new client simulates a restart of the
    // agent.
    let again = Client::new(
        NODE.to_owned(),
        "web-1".to_owned(),
        talk.dir.path().join(NODE).join("omaha.json"),
    );
    let paced =
        again.ask(&talk.server, Some(&version("1.0.0")), Update::Wanted, When::Now).await.unwrap();
    assert_eq!(paced.versions, [version("1.1.0")].into());
    talk.tell(&[News::Installed]).await;
    talk.client.healthy(&talk.server, Some(&version("1.0.0"))).await.unwrap();
    assert_eq!(talk.status(), Status::Installed, "the release is not completely installed yet");
    talk.client.healthy(&talk.server, Some(&version("1.1.0"))).await.unwrap();
    assert_eq!(talk.status(), Status::Complete);
    assert_eq!(talk.omaha.heard(), ["13/1/0", "14/1/0", "800/1/0", "3/2/0"]);
    assert_eq!(talk.asked("1.1.0").await, (vec![], String::new()));
    assert_eq!(talk.omaha.heard(), Vec::<String>::new(), "a finished update must send no more events");
    talk.omaha.is_content();
}

#[tokio::test]
async fn an_end_that_was_not_heard_is_told_with_the_next_check() {
    let talk = Talk::new().await;
    talk.omaha.offer("1.1.0");
    talk.asked("1.0.0").await;
    talk.tell(&[News::Begun]).await;
    talk.omaha.with(|fleet| fleet.instead = Some(("503 Later", "X: y".to_owned(), vec![])));
    let current = Some(version("1.1.0"));
    let said = talk.client.healthy(&talk.server, current.as_ref()).await.unwrap_err().to_string();
    assert!(said.contains("503"), "{said}");
    talk.omaha.with(|fleet| {
        fleet.instead = None;
        fleet.heard.clear();
        // The mock processed the event before it returned 503. Reset the status as if the event had
        // been lost.
        fleet.nodes.get_mut(NODE).unwrap().status = Status::Downloading;
    });
    assert_eq!(talk.asked("1.1.0").await.0, Vec::<String>::new());
    assert_eq!(talk.omaha.heard(), ["3/2/0"]);
    assert_eq!(talk.status(), Status::Complete);
    talk.omaha.is_content();
}

#[tokio::test]
async fn a_node_that_is_held_back_says_why_and_goes_when_another_is_done() {
    let talk = Talk::new().await;
    let other = client(&talk.dir, "ffeeddccbbaa99887766554433221100");
    talk.omaha.offer("1.1.0");
    talk.omaha.with(|fleet| fleet.most = 1);
    let one = version("1.0.0");
    assert_eq!(talk.asked("1.0.0").await.0, ["1.1.0"]);
    let held = other.ask(&talk.server, Some(&one), Update::Wanted, When::Now).await.unwrap();
    assert_eq!(
        (held.versions.len(), held.why.as_deref()),
        (0, Some("enough other nodes are being updated"))
    );
    talk.tell(&[News::Begun, News::Failed(Cause::Health), News::RolledBack]).await;
    assert_eq!(talk.omaha.heard(), ["13/1/0", "3/0/1", "3/0/44"]);
    let granted = other.ask(&talk.server, Some(&one), Update::Wanted, When::Now).await.unwrap();
    assert_eq!(granted.versions, [version("1.1.0")].into());
    talk.omaha.with(|fleet| fleet.enabled = false);
    let (versions, why) = talk.asked("1.0.0").await;
    assert_eq!((versions.len(), why.as_str()), (0, "it lets nobody update at this time"));
    talk.omaha.is_content();
}

#[tokio::test]
async fn what_the_node_does_not_take_is_given_up() {
    let talk = Talk::new().await;
    let one = version("1.0.0");
    talk.omaha.offer("1.1.0");
    talk.asked("1.0.0").await;
    // The node has no target: the channel lacks the offered release, or the node's configuration
    // excludes it.
    for _ in 0..2 {
        talk.client.looked(&talk.server, Some(&one), None).await.unwrap();
    }
    assert_eq!(talk.omaha.heard(), ["3/0/1"], "the failure must be reported only once");
    assert_eq!(talk.status(), Status::Error, "the server must be free to update another node");
    assert_eq!(talk.asked("1.0.0").await.0, ["1.1.0"]);
    talk.tell(&[News::Begun]).await;
    // The release is recalled after its download has started.
    talk.client.looked(&talk.server, Some(&one), None).await.unwrap();
    assert_eq!(talk.omaha.heard(), ["13/1/0", "3/0/1"]);
    assert_eq!(talk.asked("1.0.0").await.0, ["1.1.0"], "the server must not wait for the abandoned update");
    // If the server waits for an update that the node has no record of, the node reports that
    // update as failed.
    talk.omaha.with(|fleet| fleet.nodes.get_mut(NODE).unwrap().status = Status::Downloading);
    fs::remove_file(talk.dir.path().join(NODE).join("omaha.json")).unwrap();
    let (versions, why) = talk.asked("1.0.0").await;
    assert!(versions.is_empty() && why.contains("is told otherwise"), "{why}");
    assert_eq!(talk.omaha.heard(), ["3/0/1"]);
    assert_eq!(talk.asked("1.0.0").await.0, ["1.1.0"]);
    talk.omaha.is_content();
}

#[tokio::test]
async fn a_server_that_does_not_answer_as_it_should_is_no_leave() {
    let talk = Talk::new().await;
    talk.omaha.offer("1.1.0");
    let ok = |inner: &str| {
        let update = format!("<updatecheck status=\"ok\">{inner}</updatecheck>");
        answer(APP, "ok", &update).into_bytes()
    };
    let elsewhere = format!("Location: {}", talk.omaha.url);
    let bomb = format!(
        "<!DOCTYPE r [<!ENTITY a \"{}\"><!ENTITY b \"{}\">]>&b;",
        "a".repeat(1000),
        "&a;".repeat(1000)
    );
    let plain = || "X: y".to_owned();
    for (status, header, body, why) in [
        ("500 No", plain(), vec![], "500"),
        ("204 Empty", plain(), vec![], "204"),
        ("302 Found", elsewhere.clone(), vec![], "302"),
        ("307 There", elsewhere, vec![], "307"),
        ("200 OK", plain(), vec![b' '; 2 * 1024 * 1024], "too long"),
        ("200 OK", plain(), b"<html>".to_vec(), "no response of Omaha"),
        ("200 OK", plain(), vec![0xff, 0xfe], "no text"),
        ("200 OK", plain(), bomb.into_bytes(), "document type"),
        ("200 OK", plain(), answer("other", "ok", "").into_bytes(), "application \"other\""),
        ("200 OK", plain(), ok(""), "does not say which"),
        ("200 OK", plain(), ok("<manifest version=\"1\"/>"), "no version"),
        ("200 OK", plain(), answer(APP, "error-odd", "").into_bytes(), "\"error-odd\""),
    ] {
        talk.omaha.with(|fleet| fleet.instead = Some((status, header, body)));
        let said = talk.ask("1.0.0").await.unwrap_err();
        assert!(said.contains(why) && said.contains(talk.omaha.url.as_str()), "{said}");
        assert!(!talk.dir.path().join(NODE).exists(), "no offer must be stored: {said}");
    }
    talk.omaha.with(|fleet| fleet.instead = None);
    let stranger = server(&talk.omaha, "{00000000-0000-0000-0000-000000000000}");
    let said =
        talk.client.ask(&stranger, None, Update::Wanted, When::Now).await.unwrap_err().to_string();
    assert!(said.contains("does not know the application, or has no such track"), "{said}");
    talk.omaha.is_content();
}

#[test]
fn recorded_answers_are_understood() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/standalone/channel/exchanges");
    let read = |name: &str| {
        let text = fs::read(folder.join(name).with_extension("xml")).unwrap();
        Response::parse(&text, APP).unwrap()
    };
    assert_eq!(read("offer").offer(), Ok(Offer::Release(version("1.1.0"))));
    assert_eq!(read("noupdate").offer(), Ok(Offer::Nothing(None)));
    let held = "enough nodes were let go in this period";
    assert_eq!(read("held").offer(), Ok(Offer::Nothing(Some(held))));
    assert_eq!((read("underway").offer(), read("underway").heard), (Ok(Offer::Underway), 1));
    assert_eq!(read("polled").offer(), Ok(Offer::Release(version("2026.9.0"))));
    assert_eq!(read("polled").check.unwrap().wait, Some(7200));
    let unknown = read("unknown").offer().unwrap_err().to_string();
    assert!(unknown.ends_with("(error-unknownApplicationOrGroup)"), "{unknown}");
}

#[tokio::test]
async fn a_node_asks_when_it_may_begin_and_goes_on_with_what_it_was_offered() {
    let talk = Talk::new().await;
    talk.omaha.offer("1.1.0");
    let one = version("1.0.0");
    let asked =
        async |when| talk.client.ask(&talk.server, Some(&one), Update::Wanted, when).await.unwrap();
    let paced = asked(When::Later(None)).await;
    assert_eq!(paced.why.as_deref(), Some("it is asked when this node may be updated"));
    assert!(paced.versions.is_empty());
    assert_eq!(talk.status(), Status::Unknown, "the server must not grant an update hours before the window");
    assert_eq!(asked(When::Now).await.versions, [version("1.1.0")].into());
    talk.tell(&[News::Begun, News::Downloaded]).await;
    // The window closes before the node gets a slot. The offer must remain valid.
    assert_eq!(asked(When::Later(None)).await.versions, [version("1.1.0")].into());
    talk.omaha.is_content();
}

#[tokio::test]
async fn a_node_that_would_take_nothing_only_says_that_it_is_there() {
    let talk = Talk::new().await;
    talk.omaha.offer("1.1.0");
    let paced = talk
        .client
        .ask(&talk.server, Some(&version("1.0.0")), Update::NotWanted, When::Now)
        .await
        .unwrap();
    assert!(paced.versions.is_empty());
    assert_eq!(talk.status(), Status::Unknown, "the node must not count towards the limit of concurrent updates");
    assert_eq!(talk.omaha.with(|fleet| fleet.pings), 1);
    talk.omaha.is_content();
}

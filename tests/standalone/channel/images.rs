//! Tests staging a system image from a channel: its chunks are downloaded over HTTP, sent through a
//! pipe, and written to an image slot's directory.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::PathBuf,
};

use lockkeeper_channel::Reason;
use lockkeeper_core::{channel::index::Index, images::Name, packages::plan::SystemImage};
use lockkeeper_download::{pieces, remote::Remote};
use lockkeeper_host::clock;
use lockkeeper_images::{slots::incoming::Incoming, storage::Place};
use lockkeeper_pieces::wire;
use support::server::{Server, Vice};

use super::lab::{Lab, MANNERS};

/// Returns pseudo-random bytes, so that no two chunks of a test image are equal.
pub fn bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed;
    let next = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(seed | 1);
        u8::try_from(state >> 58).unwrap()
    };
    (0..length).map(next).collect()
}

/// A channel that has one image, and the image slots of a machine that downloads it.
struct Machine {
    lab: Lab,
    place: Place,
    image: SystemImage,
    index: Index,
    path: String,
    text: Vec<u8>,
}

impl Machine {
    async fn new(text: Vec<u8>) -> Self {
        let lab = Lab::new().await;
        let file = lab.dir.path().join("image.erofs");
        fs::write(&file, &text).unwrap();
        let mut publisher = lab.publisher();
        let image = publisher.put_image(&file, "12.9").unwrap();
        publisher.commit(clock::wall()).await.unwrap();
        let channel = lab.open().await.unwrap();
        let index = channel.index(&image).await.unwrap();
        let path = channel.data_path(&image).unwrap();
        fs::create_dir_all(lab.dir.path().join("root/.slots")).unwrap();
        let place = Place::below(&lab.dir.path().join("root"));
        Self { lab, place, image, index, path, text }
    }

    fn incoming(&self) -> Incoming<'_> {
        Incoming::new(&self.place, Name::A, &self.image, &self.index).unwrap()
    }

    fn file(&self) -> PathBuf {
        self.place.partial(Name::A).join("image.erofs")
    }

    fn is_here(&self) -> bool {
        fs::read(self.file()).is_ok_and(|text| text == self.text)
    }

    /// Stages the image as the agent and the executor do, and returns the number of bytes
    /// downloaded.
    async fn stage(&self, remote: &Remote) -> Result<u64, String> {
        let file = self.incoming().begin().map_err(|error| error.to_string())?;
        let runs = self.incoming().lacks(&file).map_err(|error| error.to_string())?;
        let (receiver, start) = io::pipe().unwrap();
        let mut sender = wire::sender(start.into()).unwrap();
        let (place, image, index) = (self.place.clone(), self.image.clone(), self.index.clone());
        let taking = tokio::task::spawn_blocking(move || {
            let incoming = Incoming::new(&place, Name::A, &image, &index).unwrap();
            incoming.fill(&file, receiver).map(drop)
        });
        let sent = pieces::fetch(remote, &self.path, &self.index, &runs, &mut sender).await;
        drop(sender);
        let taken = taking.await.unwrap().map_err(|error| chain(&error));
        match sent {
            Err(error @ pieces::PiecesError::Fetch(_)) => Err(error.to_string()),
            sent => taken.map(|()| sent.unwrap()),
        }
    }
}

fn chain(error: &dyn std::error::Error) -> String {
    let cause = error.source().map(|cause| format!(": {}", chain(cause)));
    format!("{error}{}", cause.unwrap_or_default())
}

#[tokio::test]
async fn an_image_comes_whole_and_nothing_comes_twice() {
    let machine = Machine::new(bytes(7, 3 << 20)).await;
    let remote = machine.lab.remote();
    let came = machine.stage(&remote).await.unwrap();
    assert_eq!(came, machine.index.packed_size());
    assert!(machine.is_here());
    assert_eq!(machine.stage(&remote).await, Ok(0));
    assert_eq!(Incoming::percent(&machine.place, &machine.image), Some(100));
}

#[tokio::test]
async fn what_was_cut_off_is_gone_on_with() {
    let machine = Machine::new(bytes(8, 3 << 20)).await;
    let all = machine.index.packed_size();
    let incoming = machine.incoming();
    let file = incoming.begin().unwrap();
    let runs = incoming.lacks(&file).unwrap();
    let mut stream = Vec::new();
    pieces::fetch(&machine.lab.remote(), &machine.path, &machine.index, &runs, &mut stream)
        .await
        .unwrap();
    let cut = incoming.fill(&file, &stream[..stream.len() / 2]).unwrap_err();
    assert!(chain(&cut).contains("cut off"), "{}", chain(&cut));
    drop(file);
    // Simulate a power loss that left one page of zeros in otherwise correct data.
    let file = File::options().write(true).open(machine.file()).unwrap();
    file.write_all_at(&[0; 4096], 8192).unwrap();
    let came = machine.stage(&machine.lab.remote()).await.unwrap();
    assert!(came > all / 3 && came < all * 2 / 3, "{came} of {all}");
    assert!(machine.is_here());
}

#[tokio::test]
async fn what_a_slot_has_is_not_fetched() {
    let old = bytes(9, 3 << 20);
    let new = [&old[..1 << 20], &bytes(10, 100_000), &old[1 << 20..]].concat();
    let machine = Machine::new(new).await;
    fs::create_dir_all(machine.place.folder(Name::B)).unwrap();
    fs::write(machine.place.folder(Name::B).join("image.erofs"), &old).unwrap();
    let came = machine.stage(&machine.lab.remote()).await.unwrap();
    assert!(machine.is_here());
    assert!(came < 300_000, "downloaded {came} bytes, but only 100000 are new");
    let asked = machine.lab.server.asked();
    let parts = asked.iter().filter(|asked| asked.contains(".data")).count();
    assert!(parts <= 3, "{asked:?}");
}

#[tokio::test]
async fn what_is_wrong_is_refused_with_its_reason_and_what_is_right_is_kept() {
    let machine = Machine::new(bytes(11, 2 << 20)).await;
    let honest = fs::read(machine.lab.folder().join("public").join(&machine.path)).unwrap();
    let data = machine.lab.folder().join("public").join(&machine.path);
    let mut corrupt = honest.clone();
    corrupt[honest.len() - 100] ^= 1;
    fs::write(&data, &corrupt).unwrap();
    let said = machine.stage(&machine.lab.remote()).await.unwrap_err();
    assert!(said.contains("is not what was signed"), "{said}");
    fs::write(&data, &honest[..honest.len() / 2]).unwrap();
    let said = machine.stage(&machine.lab.remote()).await.unwrap_err();
    assert!(said.contains("it ends before it should") || said.contains("another part"), "{said}");
    for (vice, why) in [
        (Vice::Status(404), "404"),
        (Vice::NoParts, "and not a part"),
        (Vice::WrongPart, "another part"),
        (Vice::Compressed, "compressed"),
    ] {
        machine.lab.server.vice(".data", vice);
        let said = machine.stage(&machine.lab.remote()).await.unwrap_err();
        assert!(said.contains(why), "{said}");
        machine.lab.server.repent();
    }
    fs::write(&data, &honest).unwrap();
    machine.stage(&machine.lab.remote()).await.unwrap();
    assert!(machine.is_here());
}

#[tokio::test]
async fn pieces_of_another_image_are_not_the_image() {
    let mut machine = Machine::new(bytes(12, 1 << 20)).await;
    machine.image.sha256 = "0f".repeat(32);
    let said = machine.stage(&machine.lab.remote()).await.unwrap_err();
    assert!(said.contains("the pieces make an image with the SHA-256"), "{said}");
    assert!(!machine.place.partial(Name::A).exists(), "the partial image must be removed");
}

#[tokio::test]
async fn an_image_of_another_size_is_refused_before_anything_is_written() {
    let machine = Machine::new(bytes(13, 1 << 20)).await;
    let larger = SystemImage { size: machine.image.size + 1, ..machine.image.clone() };
    let said = Incoming::new(&machine.place, Name::A, &larger, &machine.index).unwrap_err();
    assert!(said.to_string().contains("the index is of 1048576 bytes"), "{said}");
    let refused = machine.lab.open().await.unwrap().index(&larger).await.unwrap_err();
    assert_eq!(refused.reason, Reason::Document, "{refused}");
    assert!(!machine.place.partial(Name::A).exists());
}

#[tokio::test]
async fn another_mirror_goes_on_where_one_has_stopped() {
    let machine = Machine::new(bytes(14, 3 << 20)).await;
    let mirror = Server::of(&machine.lab.folder().join("public")).await;
    let urls = [machine.lab.server.url.clone(), mirror.url.clone()];
    let remote = Remote::new(&urls, None, MANNERS).unwrap();
    machine.lab.server.vice(".data", Vice::Short(1000));
    machine.stage(&remote).await.unwrap();
    assert!(machine.is_here());
    assert!(mirror.asked().iter().any(|asked| asked.contains(".data")));
}

#[tokio::test]
async fn a_mirror_with_wrong_pieces_is_left_for_the_next() {
    let machine = Machine::new(bytes(16, 3 << 20)).await;
    let copy = machine.lab.dir.path().join("bad").join(&machine.path);
    fs::create_dir_all(copy.parent().unwrap()).unwrap();
    let mut data = fs::read(machine.lab.folder().join("public").join(&machine.path)).unwrap();
    for byte in data.iter_mut().step_by(10_000) {
        *byte ^= 1;
    }
    fs::write(&copy, &data).unwrap();
    let bad = Server::of(&machine.lab.dir.path().join("bad")).await;
    let urls = [bad.url.clone(), machine.lab.server.url.clone()];
    machine.stage(&Remote::new(&urls, None, MANNERS).unwrap()).await.unwrap();
    assert!(machine.is_here());
    assert!(!bad.asked().is_empty());
}

#[tokio::test]
async fn a_mirror_is_not_blamed_for_what_another_has_sent_of_a_part() {
    let machine = Machine::new(bytes(17, 200_000)).await;
    let copy = machine.lab.dir.path().join("bad").join(&machine.path);
    fs::create_dir_all(copy.parent().unwrap()).unwrap();
    fs::write(&copy, vec![1; usize::try_from(machine.index.packed_size()).unwrap()]).unwrap();
    let bad = Server::of(&machine.lab.dir.path().join("bad")).await;
    bad.vice(".data", Vice::CutOnce(1000));
    let good = &machine.lab.server;
    let urls = [bad.url.clone(), good.url.clone()];
    machine.stage(&Remote::new(&urls, None, MANNERS).unwrap()).await.unwrap();
    assert!(machine.is_here());
    assert_eq!(bad.asked().len(), 1);
    let parts: Vec<_> = good.asked().into_iter().filter(|asked| asked.contains(".data")).collect();
    assert!(parts.len() == 2 && parts[0].contains("from 1000 to"), "{parts:?}");
    assert!(parts[1].contains("from 0 to"), "{parts:?}");
}

#[tokio::test]
async fn one_mirror_that_hangs_up_once_is_asked_again() {
    let machine = Machine::new(bytes(18, 200_000)).await;
    machine.lab.server.vice(".data", Vice::CutOnce(1000));
    machine.stage(&machine.lab.remote()).await.unwrap();
    assert!(machine.is_here());
    let asked = machine.lab.server.asked();
    assert!(asked.iter().any(|asked| asked.contains(".data from 1000 to")), "{asked:?}");
}

#[tokio::test]
async fn an_image_that_is_there_is_not_packed_again_and_a_mirror_has_it() {
    let machine = Machine::new(bytes(15, 1 << 20)).await;
    let file = machine.lab.dir.path().join("image.erofs");
    let mut publisher = machine.lab.publisher();
    assert_eq!(publisher.put_image(&file, "12.9").unwrap(), machine.image);
    publisher.commit(clock::wall()).await.unwrap();
    let copy = machine.lab.dir.path().join("copy");
    let root = machine.lab.dir.path().join("root.json");
    let remote = machine.lab.remote();
    lockkeeper_publish::mirror::mirror(remote, &root, &copy).await.unwrap();
    let one = fs::read(copy.join(&machine.path)).unwrap();
    let other = fs::read(machine.lab.folder().join("public").join(&machine.path)).unwrap();
    assert!(one == other);
    assert_eq!(machine.index.packed_size(), one.len() as u64);
}

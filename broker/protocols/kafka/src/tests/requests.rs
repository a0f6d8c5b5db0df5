//! Random requests in every served version, generated from the layouts.

use super::{as_role, create, start};
use crate::apis::{APIS, Api, Handler};
use crate::context::Context;
use crate::request::Request;
use crate::wire::lengths::{ELEMENTS_MAX, Field};
use crate::wire::{Layout, WireError};
use bytes::BufMut as _;
use geminga_broker_node::testing::TestCluster;
use geminga_common::rng::Rng;
use std::time::Duration;

struct Generator<'a> {
    rng: &'a mut Rng,
    out: Vec<u8>,
    version: i16,
    is_flexible: bool,
}

impl Generator<'_> {
    /// Writes a length of 0 to 2.
    fn length(&mut self, width: usize) -> usize {
        let length = self.rng.below(3);
        if self.is_flexible {
            self.out.put_u8(length as u8 + 1)
        } else {
            self.out.put_uint(length, width)
        }
        length as usize
    }

    fn integer(&mut self, width: usize) {
        let max = i64::MAX >> (64 - 8 * width);
        self.out.put_int([-1, 0, 1, 2, 3, 10_000, max, -max - 1][self.rng.below(8) as usize], width);
    }

    fn field(&mut self, field: Field) {
        match field.in_version(self.version) {
            Some(Field::Bool) => self.out.put_u8(self.rng.below(2) as u8),
            Some(Field::I8) => self.integer(1),
            Some(Field::I16) => self.integer(2),
            Some(Field::I32) => self.integer(4),
            Some(Field::I64) => self.integer(8),
            Some(Field::Uuid) => self.out.put_u128(self.rng.below(2).into()),
            Some(Field::Text) => (0..self.length(2)).for_each(|_| self.out.put_u8(b't')),
            Some(Field::Data) => (0..self.length(4)).for_each(|_| self.out.put_u8(0xfe)),
            Some(Field::Array(element)) => (0..self.length(4)).for_each(|_| self.field(*element)),
            Some(Field::Structs(layout)) => (0..self.length(4)).for_each(|_| self.structure(layout)),
            Some(Field::Struct(layout)) => self.structure(layout),
            Some(Field::Optional(_)) if self.rng.below(2) == 0 => self.out.put_i8(-1),
            Some(Field::Optional(field)) => {
                self.out.put_u8(1);
                self.field(*field);
            }
            Some(Field::Tag(..) | Field::Since(..) | Field::Until(..)) | None => {}
        }
    }

    fn structure(&mut self, layout: Layout) {
        layout.iter().for_each(|field| self.field(*field));
        if !self.is_flexible {
            return;
        }
        let count_at = self.out.len();
        self.out.put_u8(0);
        for field in layout.iter().chain(&[Field::Tag(99, &Field::I32)]) {
            if let Some(Field::Tag(tag, field)) = field.in_version(self.version)
                && self.rng.below(2) == 0
            {
                self.out[count_at] += 1;
                self.out.extend([tag as u8, 0]);
                let start = self.out.len();
                self.field(*field);
                self.out[start - 1] = (self.out.len() - start) as u8;
            }
        }
    }
}

fn generate(rng: &mut Rng, api: &Api, version: i16) -> Vec<u8> {
    let out = vec![0, api.key as u8, 0, version as u8, 0, 0, 0, 7, 0, 1, b'c'];
    let mut generator =
        Generator { rng, out, version, is_flexible: api.key.request_header_version(version) >= 2 };
    generator.structure(&[]);
    generator.structure(api.layout);
    generator.out
}

/// Each served version of each API, `times` times.
fn served(times: usize) -> impl Iterator<Item = (&'static Api, i16)> {
    (0..times).flat_map(|_| APIS).flat_map(|api| api.versions.clone().map(move |version| (api, version)))
}

#[test]
fn the_layouts_agree_with_the_codec_on_valid_and_corrupted_requests() {
    let rng = &mut Rng::seeded(1);
    for (api, version) in served(30) {
        let frame = generate(rng, api, version);
        let mut body = Request::parse(frame.clone().into()).unwrap().body;
        assert!((api.decodes)(&mut body, version) && body.is_empty(), "{:?} v{version}", api.key);
        let cut = rng.below(frame.len() as u64) as usize;
        assert!(Request::parse(frame[..cut].to_vec().into()).is_err());
        for byte in [0, 1, 0x7f, 0xff, rng.next_u64() as u8] {
            let mut corrupted = frame.clone();
            corrupted[rng.below(frame.len() as u64) as usize] = byte;
            crate::fuzz::request(&corrupted);
        }
    }
}

#[test]
fn the_number_of_elements_is_limited_even_if_the_frame_has_them() {
    let metadata = |topics: usize| {
        let frame =
            [&[0, 3, 0, 1, 0, 0, 0, 7, 0, 0][..], &(topics as u32).to_be_bytes(), &vec![0; 2 * topics]];
        Request::parse(frame.concat().into()).err()
    };
    assert_eq!(metadata(ELEMENTS_MAX), None);
    assert_eq!(metadata(ELEMENTS_MAX + 1), Some(WireError::Length("too many array elements")));
}

#[tokio::test(start_paused = true)]
async fn handlers_answer_random_requests_in_every_version() {
    let cluster = TestCluster::new(1);
    let rng = &mut Rng::seeded(2);
    let admin = start(&cluster).await;
    let nobody = as_role(&admin, "nobody").await;
    for (api, version) in served(20) {
        let (Handler::Cancellable(serve) | Handler::Uninterrupted(serve)) = api.handler else { continue };
        create(&admin, "t", 2, &[]).await;
        let body = Request::parse(generate(rng, api, version).into()).unwrap().body;
        for client in [&nobody, &admin] {
            let cx = Context { version, ..client.clone() };
            // A request may wait for other members of its group.
            if let Ok(response) = tokio::time::timeout(Duration::from_secs(1), serve(&cx, body.clone())).await
            {
                response.unwrap();
            }
        }
    }
}

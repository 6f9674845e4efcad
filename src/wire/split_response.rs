//! Frames a [`Response`](super::client::Response) around a large reply, without copying the reply.

use super::codec;
use super::frame::{self, HEADER_LEN};
use super::members::MemberList;

/// The number of the variant `Answer::Reply`.
const REPLY: u32 = 0;

/// The bytes before and after `start` in the frame of a response whose reply is `start` + `rest`.
pub fn around(
    id: u64,
    start: &[u8],
    rest: &[u8],
    members: Option<&MemberList>,
) -> (Vec<u8>, Vec<u8>) {
    let mut head = vec![0; HEADER_LEN];
    let mut tail = rest.to_vec();
    codec::encode(&(id, REPLY, (start.len() + rest.len()) as u64), &mut head);
    codec::encode(&members, &mut tail);

    let payload = [&head[HEADER_LEN..], start, &tail];
    let len = payload.iter().map(|part| part.len()).sum();
    let checksum = payload.into_iter().fold(0, crc32c::crc32c_append);
    frame::put_header(len, checksum, &mut head);
    (head, tail)
}

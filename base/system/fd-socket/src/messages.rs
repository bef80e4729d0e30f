//! Protobuf messages with file descriptors.
//!
//! A frame has a length (4 bytes, big-endian), the number of attached descriptors (1 byte) and a
//! protobuf message. The descriptors travel with the frame's first byte.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::os::fd::{BorrowedFd, OwnedFd};

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use tokio::io::Interest;
use tokio::net::UnixStream;

use crate::DESCRIPTORS_MAX;

/// Largest message in bytes. Senders split larger content into several messages.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Maximum size of buffered frames. They accumulate mainly while this side is sending.
const PENDING_BYTES_MAX: usize = 4 * MESSAGE_BYTES_MAX;

/// Bytes before the message.
const HEADER_BYTES: usize = 5;

/// Bytes per read.
const READ_BYTES: usize = 32 << 10;

/// One end of a connection.
#[derive(Debug)]
pub struct Channel {
    stream: UnixStream,
    /// Received bytes that have not been returned as a frame yet.
    received: BytesMut,
    /// The descriptors that have arrived with these bytes.
    descriptors: VecDeque<OwnedFd>,
    is_eof: bool,
}

/// A message and its descriptors.
#[derive(Debug)]
pub struct Frame {
    body: Bytes,
    pub descriptors: Vec<OwnedFd>,
}

impl Frame {
    pub fn decode<M: Message + Default>(&self) -> io::Result<M> {
        M::decode(&*self.body).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
    }
}

impl Channel {
    /// A channel over a connected socket.
    #[must_use]
    pub fn new(stream: UnixStream) -> Self {
        Self { stream, received: BytesMut::new(), descriptors: VecDeque::new(), is_eof: false }
    }

    /// Receives the next message; `None` after the other side has closed its end. Cancel safe.
    pub async fn receive(&mut self) -> io::Result<Option<Frame>> {
        loop {
            if let Some(frame) = self.take_frame()? {
                return Ok(Some(frame));
            }
            if self.is_eof {
                return if self.received.is_empty() {
                    Ok(None)
                } else {
                    Err(ErrorKind::UnexpectedEof.into())
                };
            }
            self.stream.readable().await?;
            self.read_available()?;
        }
    }

    /// Sends a message. Received data is buffered meanwhile, so that two senders cannot deadlock.
    ///
    /// # Errors
    /// If the connection fails or the message is larger than [`MESSAGE_BYTES_MAX`]. After an error
    /// or a dropped future the connection is unusable.
    pub async fn send(
        &mut self,
        message: &impl Message,
        descriptors: &[BorrowedFd<'_>],
    ) -> io::Result<()> {
        let frame = encode(message, descriptors.len())?;
        let mut sent = 0;
        while sent < frame.len() {
            let can_buffer_more = self.received.len() < PENDING_BYTES_MAX && !self.is_eof;
            let interest = if can_buffer_more {
                Interest::READABLE | Interest::WRITABLE
            } else {
                Interest::WRITABLE
            };
            let ready = self.stream.ready(interest).await?;
            if ready.is_readable() && can_buffer_more {
                self.read_available()?;
            }
            if ready.is_writable() {
                // The descriptors travel with the first byte only.
                let descriptors = if sent == 0 { descriptors } else { &[] };
                let written = self.stream.try_io(Interest::WRITABLE, || {
                    crate::send(&self.stream, &frame[sent..], descriptors)
                });
                match written {
                    Ok(count) => sent += count,
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Removes the first complete frame from the received data.
    fn take_frame(&mut self) -> io::Result<Option<Frame>> {
        let Some(header) = self.received.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let [length_bytes @ .., count_byte] = *header;
        let length = u32::from_be_bytes(length_bytes) as usize;
        let count = usize::from(count_byte);
        if length > MESSAGE_BYTES_MAX || count > DESCRIPTORS_MAX {
            let problem = format!("a frame of {length} bytes with {count} descriptors");
            return Err(io::Error::new(ErrorKind::InvalidData, problem));
        }
        if self.received.len() < HEADER_BYTES + length {
            return Ok(None);
        }
        if self.descriptors.len() < count {
            let problem = "a frame came without its descriptors";
            return Err(io::Error::new(ErrorKind::InvalidData, problem));
        }
        self.received.advance(HEADER_BYTES);
        Ok(Some(Frame {
            // A copy, so that a message does not keep the whole buffer alive.
            body: Bytes::copy_from_slice(&self.received.split_to(length)),
            descriptors: self.descriptors.drain(..count).collect(),
        }))
    }

    /// Buffers the data that can be read without blocking, up to `PENDING_BYTES_MAX`.
    fn read_available(&mut self) -> io::Result<()> {
        if self.received.is_empty() {
            // Large messages are rare: free their memory.
            self.received = BytesMut::new();
        }
        let mut buffer = [0; READ_BYTES];
        while self.received.len() < PENDING_BYTES_MAX {
            let stream = &self.stream;
            let descriptors = &mut self.descriptors;
            let read = stream
                .try_io(Interest::READABLE, || crate::receive(stream, &mut buffer, descriptors));
            match read {
                Ok(0) => {
                    self.is_eof = true;
                    return Ok(());
                }
                Ok(count) => self.received.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

fn encode(message: &impl Message, descriptor_count: usize) -> io::Result<Vec<u8>> {
    let length = message.encoded_len();
    if length > MESSAGE_BYTES_MAX || descriptor_count > DESCRIPTORS_MAX {
        let problem = format!("a message of {length} bytes with {descriptor_count} descriptors");
        return Err(io::Error::new(ErrorKind::InvalidInput, problem));
    }
    let mut frame = Vec::with_capacity(HEADER_BYTES + length);
    let length_bytes = u32::try_from(length).expect("the length was checked above").to_be_bytes();
    frame.extend_from_slice(&length_bytes);
    frame.push(u8::try_from(descriptor_count).expect("the count was checked above"));
    message.encode(&mut frame).expect("a vector grows");
    Ok(frame)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::fd::AsFd;

    use super::*;

    /// Exceeds the buffer of a socket, so that a message needs several writes.
    const LARGE_BYTES: usize = 3 << 20;

    #[derive(Clone, PartialEq, Message)]
    struct Text {
        #[prost(string, tag = "1")]
        text: String,
    }

    fn text_of_length(length: usize) -> Text {
        Text { text: "x".repeat(length) }
    }

    fn pair() -> (Channel, Channel) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        (Channel::new(ours), Channel::new(theirs))
    }

    #[tokio::test]
    async fn messages_roundtrip_with_descriptors() {
        let (mut ours, mut theirs) = pair();
        let (mut reader, writer) = std::io::pipe().unwrap();
        let lengths = [0, LARGE_BYTES, 3];
        let send = async {
            ours.send(&text_of_length(lengths[0]), &[]).await.unwrap();
            ours.send(&text_of_length(lengths[1]), &[writer.as_fd()]).await.unwrap();
            ours.send(&text_of_length(lengths[2]), &[]).await.unwrap();
        };
        let receive = async {
            let mut frames = Vec::new();
            for _ in lengths {
                frames.push(theirs.receive().await.unwrap().unwrap());
            }
            frames
        };
        let ((), mut frames) = tokio::join!(send, receive);
        for (frame, length) in frames.iter().zip(lengths) {
            assert_eq!(frame.decode::<Text>().unwrap(), text_of_length(length));
        }
        assert_eq!(
            frames.iter().map(|frame| frame.descriptors.len()).collect::<Vec<_>>(),
            [0, 1, 0]
        );
        // The received descriptor writes to the same pipe, which ends when both writers are closed.
        let mut copy = std::io::PipeWriter::from(frames[1].descriptors.remove(0));
        copy.write_all(b"!").unwrap();
        drop((copy, writer));
        let mut received_text = String::new();
        reader.read_to_string(&mut received_text).unwrap();
        assert_eq!(received_text, "!");
        drop(ours);
        assert!(theirs.receive().await.unwrap().is_none());
    }

    #[tokio::test]
    async fn sending_in_both_directions_does_not_deadlock() {
        let (mut ours, mut theirs) = pair();
        let message = text_of_length(LARGE_BYTES);
        let (our_result, their_result) =
            tokio::join!(ours.send(&message, &[]), theirs.send(&message, &[]));
        our_result.and(their_result).unwrap();
        for channel in [&mut ours, &mut theirs] {
            let frame = channel.receive().await.unwrap().unwrap();
            assert_eq!(frame.decode::<Text>().unwrap(), message);
        }
    }

    #[tokio::test]
    async fn invalid_frames_are_errors() {
        for (case, bytes) in [
            ("length above the limit", &[0xff; 5][..]),
            ("descriptor announced but not sent", &[0, 0, 0, 0, 1]),
            ("truncated header", &[0, 0, 0, 1]),
        ] {
            let (mut ours, theirs) = std::os::unix::net::UnixStream::pair().unwrap();
            theirs.set_nonblocking(true).unwrap();
            ours.write_all(bytes).unwrap();
            drop(ours);
            let mut channel = Channel::new(UnixStream::from_std(theirs).unwrap());
            assert!(channel.receive().await.is_err(), "{case}");
        }
    }

    #[tokio::test]
    async fn oversized_messages_are_not_sent() {
        let (mut ours, _theirs) = pair();
        // The tag and the length of the field make the message exceed the limit.
        assert!(ours.send(&text_of_length(MESSAGE_BYTES_MAX), &[]).await.is_err());
    }
}

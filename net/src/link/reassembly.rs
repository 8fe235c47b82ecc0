//! Reads the frames of a link, and reassembles those that arrive in fragments.

use super::frame::{Frame, FrameError, FrameReader, Kind};

/// Each stream of fragments is itself a sequence of frames, with the same size limit as the link.
#[derive(Debug)]
pub struct Reassembler {
    link: FrameReader,
    streams: [FrameReader; 2],
}

impl Reassembler {
    pub fn new(size_max: usize) -> Self {
        let reader = || FrameReader::new(size_max);
        Self { link: reader(), streams: [reader(), reader()] }
    }

    pub(crate) fn set_size_max(&mut self, size_max: usize) {
        self.link.set_size_max(size_max);
        self.streams.iter_mut().for_each(|stream| stream.set_size_max(size_max));
    }

    /// Buffered bytes of an incomplete frame that blocks the link.
    pub(crate) fn blocking_size(&self) -> usize {
        self.link.buffered_size()
    }

    /// See [`FrameReader::push`].
    pub fn push(&mut self, bytes: &[u8]) {
        self.link.push(bytes);
    }

    /// The next complete frame.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        loop {
            for stream in &mut self.streams {
                if let Some(frame) = stream.next()? {
                    return Ok(Some(frame));
                }
            }
            let frame = self.link.next()?;
            let Some(Frame::Fragment { stream, bytes }) = frame else { return Ok(frame) };
            let stream = self.streams.get_mut(usize::from(stream));
            stream.ok_or(FrameError::Unexpected(Kind::Fragment))?.push(&bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_streams_and_oversized_frames_are_rejected() {
        let read = |stream| {
            let mut reader = Reassembler::new(100);
            reader.push(&[6, 0, 0, 0, 13, stream, 101, 0, 0, 0]);
            reader.next_frame()
        };
        assert_eq!(read(1), Err(FrameError::TooLarge { size: 101, max: 100 }));
        assert_eq!(read(2), Err(FrameError::Unexpected(Kind::Fragment)));
    }
}

//! Splits the input into frames, and handles those that control the connection.

use std::time::Instant;

use super::{Phase, Session};
use crate::frontend::grpc::frame::{
    self, Frame, MAX_WINDOW, Reason, Violation, flag, kind, setting,
};

/// Decoding pauses at this many events, which bounds the decoded headers that wait in them.
const MAX_EVENTS: usize = 256;
/// It also pauses after the work of this many frames, since many frames cause no event.
const MAX_STEP_COST: usize = 512;
/// How many frames `SETTINGS` counts as, because it can change every stream.
const SETTINGS_COST: usize = 100;

const WINDOW_OVERFLOW: Violation = Violation(Reason::FlowControl, "a window is too large");
const BAD_SETTING: Violation = Violation(Reason::Protocol, "a setting is invalid");

impl Session {
    /// Consumes whole frames, and returns their size. Call it again with the rest until it returns
    /// 0, taking the events in between. After an error, only `GOAWAY` remains to be written.
    pub fn receive(&mut self, input: &[u8], now: Instant) -> Result<usize, Violation> {
        let consumed = self.receive_frames(input, now);
        consumed.inspect_err(|Violation(reason, why)| self.go_away(*reason, why))
    }

    fn receive_frames(&mut self, input: &[u8], now: Instant) -> Result<usize, Violation> {
        let mut used = 0;
        match self.phase {
            Phase::Closed => return Ok(input.len()),
            Phase::Preface if input.starts_with(frame::PREFACE) => {
                self.phase = Phase::FirstSettings;
                used = frame::PREFACE.len();
            }
            Phase::Preface if frame::PREFACE.starts_with(input) => return Ok(0),
            Phase::Preface => return Err(Violation(Reason::Protocol, "the preface is invalid")),
            Phase::FirstSettings | Phase::Open => {}
        }

        let max_events = self.events.len() + MAX_EVENTS;
        self.step_cost = 0;
        while self.events.len() < max_events
            && self.step_cost < MAX_STEP_COST
            && let Some(frame) = Frame::parse(&input[used..])?
        {
            used += frame::HEADER + frame.payload.len();
            self.check_place(&frame)?;
            self.on_frame(&frame, now)?;
        }
        Ok(used)
    }

    /// Checks that a frame of this kind may come now, and on this stream.
    fn check_place(&self, frame: &Frame<'_>) -> Result<(), Violation> {
        let is_client_stream = frame.stream % 2 == 1;
        let was_opened = is_client_stream && frame.stream <= self.last_stream;
        let is_allowed = match (&self.block, frame.kind) {
            (Some(block), kind) => kind == kind::CONTINUATION && frame.stream == block.stream,
            (_, kind::SETTINGS) => frame.stream == 0,
            _ if self.phase == Phase::FirstSettings => false,
            (_, kind::PING | kind::GOAWAY) => frame.stream == 0,
            (_, kind::HEADERS) => is_client_stream,
            (_, kind::DATA | kind::RST_STREAM) => was_opened,
            (_, kind::WINDOW_UPDATE) => was_opened || frame.stream == 0,
            (_, kind::PRIORITY) => frame.stream != 0,
            (_, kind::CONTINUATION | kind::PUSH_PROMISE) => false,
            _ => true,
        };
        if !is_allowed {
            return Err(Violation(Reason::Protocol, "a frame is out of place"));
        }
        Ok(())
    }

    /// Counts the work of this many frames.
    pub(super) fn charge(&mut self, frames: usize, now: Instant) -> Result<(), Violation> {
        self.step_cost += frames;
        self.flood.charge(frames, self.concurrency.limit(), now)
    }

    fn on_frame(&mut self, frame: &Frame<'_>, now: Instant) -> Result<(), Violation> {
        let cost = match frame.kind {
            kind::DATA if frame.content()?.len() >= 256 => 0,
            kind::SETTINGS => SETTINGS_COST,
            _ => 1,
        };
        self.charge(cost, now)?;

        match frame.kind {
            kind::DATA => self.on_data(frame)?,
            kind::HEADERS => self.on_headers(frame, now)?,
            kind::CONTINUATION => self.on_continuation(frame, now)?,
            kind::WINDOW_UPDATE => self.on_window_update(frame)?,
            kind::SETTINGS if frame.has(flag::ACK) => _ = frame.fixed::<0>()?,
            kind::SETTINGS => self.on_settings(frame)?,
            kind::PRIORITY => _ = frame.fixed::<5>()?,
            kind::RST_STREAM => {
                frame.fixed::<4>()?;
                self.abandon(frame.stream);
            }
            kind::PING => {
                let data = frame.fixed::<8>()?;
                if !frame.has(flag::ACK) {
                    let fill = |out: &mut Vec<u8>| out.extend(data);
                    frame::put(&mut self.urgent, kind::PING, flag::ACK, 0, fill);
                }
            }
            // After `GOAWAY` the client completes its calls and closes. Extensions are ignored.
            _ => {}
        }
        Ok(())
    }

    fn on_settings(&mut self, frame: &Frame<'_>) -> Result<(), Violation> {
        let mut initial_window = self.initial_window;
        for (id, value) in frame.settings()? {
            match id {
                setting::HEADER_TABLE_SIZE => self.encoder.owes_table_size = true,
                setting::ENABLE_PUSH if value > 1 => return Err(BAD_SETTING),
                setting::MAX_FRAME_SIZE if !(1 << 14..1 << 24).contains(&value) => {
                    return Err(BAD_SETTING);
                }
                setting::INITIAL_WINDOW_SIZE if i64::from(value) > MAX_WINDOW => {
                    return Err(WINDOW_OVERFLOW);
                }
                setting::INITIAL_WINDOW_SIZE => initial_window = value.into(),
                _ => {}
            }
        }

        // A new initial window also changes the windows of the streams that are already open.
        let change = initial_window - std::mem::replace(&mut self.initial_window, initial_window);
        for (id, stream) in &mut self.streams {
            stream.window += change;
            if stream.window > MAX_WINDOW {
                return Err(WINDOW_OVERFLOW);
            }
            stream.schedule(*id, &mut self.ready);
        }

        self.phase = Phase::Open;
        frame::put(&mut self.urgent, kind::SETTINGS, flag::ACK, 0, |_| {});
        Ok(())
    }

    fn on_window_update(&mut self, frame: &Frame<'_>) -> Result<(), Violation> {
        let id = frame.stream;
        let increment = i64::from(frame::u31(frame.fixed()?));
        if increment == 0 {
            return Err(Violation(Reason::Protocol, "a window update is empty"));
        }

        if id == 0 {
            self.window += increment;
            if self.window > MAX_WINDOW {
                return Err(WINDOW_OVERFLOW);
            }
        } else if let Some(stream) = self.streams.get_mut(&id) {
            if stream.window + increment > MAX_WINDOW {
                self.reset(id, Reason::FlowControl);
            } else {
                stream.window += increment;
                stream.schedule(id, &mut self.ready);
            }
        }
        Ok(())
    }
}

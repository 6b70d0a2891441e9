// Moves through a scene: play, pause, step, seek and act. It draws nothing.

import { AssertionFailure } from "./machine.js";

/** @typedef {import("./types.js").State} State */

/** A pause in which no message moves passes this many times faster. */
const IDLE_FACTOR = 4;
/** The longest real time that one frame covers, so a hidden tab does not jump ahead. */
const FRAME_MAX_MS = 50;
/** The slider offers this many steps of a scene before they have been played. */
const HORIZON = 300;

export class Player {
  isPlaying = false;
  /** Simulated time per real time. */
  speed = 0.25;
  /** The message of the assertion that ends this timeline. */
  failure = "";

  /**
   * @param {import("./machine.js").Machine} machine
   * @param {string} link
   * @param {() => void} changed Called after each change of the state.
   */
  constructor(machine, link, changed) {
    this.machine = machine;
    this.changed = changed;
    const horizon = link.startsWith("seed=") ? "end" : HORIZON;
    const { position } = this.#request(`open ${at(link, horizon)}`, link);
    this.state = this.#request(`open ${link}`, link);
    /** The simulated time in the picture. While playing, it lies between two steps. */
    this.time = this.state.now;
    /** The last position that the slider offers. */
    this.farthest = Math.max(position, this.state.position);
  }

  toggle() {
    if (!this.isPlaying && this.state.next === null) this.seek(0);
    this.isPlaying = !this.isPlaying;
    this.changed();
  }

  pause() {
    if (this.isPlaying) this.toggle();
  }

  /** @param {"step" | "back"} direction */
  move(direction) {
    this.#jump(direction);
  }

  /** @param {number} position */
  seek(position) {
    this.#jump(`open ${at(this.state.link, position)}`);
  }

  /** @param {string} action */
  act(action) {
    this.#update(`act ${action}`);
    this.farthest = this.state.position;
    this.changed();
  }

  /** @param {number} elapsed The real milliseconds since the last frame. */
  advance(elapsed) {
    if (!this.isPlaying) return;
    const factor = this.state.flights.length === 0 ? IDLE_FACTOR : 1;
    const time = this.time + Math.min(elapsed, FRAME_MAX_MS) * this.speed * factor;
    const { next, isWon } = this.state;
    // A fast pause ends with the next step, so that its messages are seen leaving.
    this.time = factor > 1 && next !== null ? Math.min(time, Math.max(next, this.time)) : time;
    if (next !== null && next > this.time) return;
    this.#update(`until ${Math.ceil(this.time * 1e6)}`);
    if (this.state.next === null || (this.state.isWon && !isWon)) this.isPlaying = false;
    this.changed();
  }

  /** @param {string} request */
  #jump(request) {
    this.isPlaying = false;
    this.#update(request);
    this.time = this.state.now;
    this.changed();
  }

  /** @param {string} request */
  #update(request) {
    this.state = this.#request(request, this.state.link);
    this.farthest = Math.max(this.farthest, this.state.position);
  }

  /** @param {string} request @param {string} link @returns {State} */
  #request(request, link) {
    this.failure = "";
    try {
      return this.machine.call(request);
    } catch (error) {
      if (!(error instanceof AssertionFailure)) throw error;
      this.failure = error.message;
      this.isPlaying = false;
      return this.machine.call(`open ${at(link, error.position)}`);
    }
  }
}

/** @param {string} link @param {number | "end"} position */
function at(link, position) {
  return `${link.replace(/&at=\w+/, "")}&at=${position}`;
}

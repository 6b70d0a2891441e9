// Runs the WebAssembly modules, which the page carries as gzipped Base64.

/**
 * @typedef {object} Exports
 * @property {WebAssembly.Memory} memory
 * @property {(length: number) => void} resize
 * @property {() => number} address
 * @property {() => number} length
 * @property {() => void} respond
 * @property {() => bigint} position
 */

/** An assertion in the simulated code has failed, which ends the module's instance. */
export class AssertionFailure extends Error {
  /** @param {string} message @param {number} position The last position before it. */
  constructor(message, position) {
    super(message);
    this.position = position;
  }
}

export class Machine {
  /** @param {WebAssembly.Module} module @param {WebAssembly.Instance} instance */
  constructor(module, instance) {
    this.module = module;
    this.exports = /** @type {Exports} */ (/** @type {unknown} */ (instance.exports));
  }

  /** @param {string} base64 */
  static async load(base64) {
    const text = atob(base64);
    const bytes = new Uint8Array(text.length);
    for (let index = 0; index < text.length; index++) bytes[index] = text.charCodeAt(index);
    const stream = new Blob([bytes]).stream().pipeThrough(new DecompressionStream("gzip"));
    const { module, instance } = await WebAssembly.instantiate(
      await new Response(stream).arrayBuffer(),
    );
    return new Machine(module, instance);
  }

  /**
   * Returns the response to a request of `crates/lab`.
   * @template T
   * @param {string} request
   * @returns {T}
   */
  call(request) {
    const { exports } = this;
    const buffer = () => {
      const [address, length] = [exports.address(), exports.length()];
      return new Uint8Array(exports.memory.buffer, address, length);
    };
    const bytes = new TextEncoder().encode(request);
    exports.resize(bytes.length);
    buffer().set(bytes);
    try {
      exports.respond();
    } catch (error) {
      const message = new TextDecoder().decode(buffer()) || String(error);
      this.exports = new Machine(this.module, new WebAssembly.Instance(this.module)).exports;
      throw new AssertionFailure(message, Number(exports.position()));
    }
    const response = JSON.parse(new TextDecoder().decode(buffer()));
    if (response.error) throw new Error(response.error);
    return response;
  }
}

/** @type {Map<string, Promise<Machine>>} */
const machines = new Map();

/**
 * Returns the module for a link. The one with planted bugs loads only if a link needs it.
 * @param {string} link
 */
export function machineFor(link) {
  const id = /(^|&)(bug=|scene=lost-write)/.test(link) ? "planted-module" : "module";
  const machine = machines.get(id) ?? Machine.load(document.getElementById(id)?.textContent ?? "");
  machines.set(id, machine);
  return machine;
}

// The JSON of the WebAssembly module (`crates/lab/src`), and the shape of the texts.

export type Language = "en" | "zh";
/** A text in English and in Chinese. */
export type Text = [string, string];

export interface Entry {
  index: number;
  term: number;
  text: string;
  isDurable: boolean;
  isCommitted: boolean;
}

export interface SimNode {
  name: string;
  role: string;
  status: "up" | "paused" | "down";
  isCutOff: boolean;
  isDiskFull: boolean;
  facts: [string, string][];
  log: Entry[];
  timer: number | null;
  actions: string[];
}

export interface Flight {
  id: number;
  from: number;
  to: number;
  sent: number;
  arrives: number;
  kind: string;
  text: string;
}

export interface Note {
  position: number;
  rule: string;
  node: number;
  peer: number | null;
  detail: string;
}

/** Times are simulated milliseconds. */
export interface State {
  link: string;
  position: number;
  actions: [number, string][];
  now: number;
  next: number | null;
  nodes: SimNode[];
  flights: Flight[];
  requests: { node: number; action: string; value: number | null; outcome: string }[];
  checks: { name: string; violation: string | null }[];
  notes: Note[];
  isWon: boolean | null;
  traceHash: string;
  hash: string;
}

export interface Ring {
  points: [number, string][];
  nodes: { name: string; share: number }[];
  keys: { name: string; degrees: number; owner: string }[];
  moved: number;
  movedByModulo: number;
}

export type Selection = { node: number } | { flight: number } | null;

export interface Chapter {
  title: Text;
  /** The start of each scene's link, and its label. */
  scenes: [string, Text][];
  explanation: Text[];
  /** A common claim that is wrong or loose, and what is right. */
  corrections: Text[];
  experiments: Text[];
  production: Text | null;
}

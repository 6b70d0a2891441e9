// The chapters, in reading order.

import { ALGORITHMS } from "./algorithms.js";
import { FOUNDATIONS } from "./foundations.js";
import { PRACTICE } from "./practice.js";

export const CHAPTERS = [...FOUNDATIONS, ...ALGORITHMS, ...PRACTICE];

// SPDX-License-Identifier: Apache-2.0
// Links the tabs of code: the language that a reader chooses applies to all examples, also on later pages.
// The theme has this feature only from version 8.3 on, which Debian 12 lacks.
const STORAGE_KEY = 'language';

/** @type {NodeListOf<HTMLLabelElement>} */
const labels = document.querySelectorAll('.tabbed-labels > label');

/** @param {string | null} language */
function selectLanguage(language) {
  for (const label of labels) {
    const input = label.control;
    if (label.textContent === language && input instanceof HTMLInputElement && !input.checked) {
      input.checked = true;
      input.dispatchEvent(new Event('change')); // the theme then moves the underline
    }
  }
}

for (const label of labels) {
  label.control?.addEventListener('change', (event) => {
    if (!event.isTrusted) return; // from selectLanguage()

    // Examples further up change their height, so keep this one where it is on the screen.
    const top = label.getBoundingClientRect().top;
    selectLanguage(label.textContent);
    window.scrollBy(0, label.getBoundingClientRect().top - top);

    localStorage.setItem(STORAGE_KEY, label.textContent ?? '');
  });
}

// The theme begins to listen at this event.
document.addEventListener('DOMContentLoaded', () => selectLanguage(localStorage.getItem(STORAGE_KEY)));

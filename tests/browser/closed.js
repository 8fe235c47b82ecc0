// The demo page on a node with the closed profile; see README.md here.
'use strict';
const { ask, Person, run, say } = require('./person.js');

run(async (browser, people) => {
  people.push(await Person.come(browser, 'ann'));
  const [{ page }] = people;
  const failsWith = async (text) => {
    await page.getByRole('button', { name: 'Log in' }).click();
    await page.getByRole('alert').getByText(text).waitFor();
  };
  await page.goto(`${process.env.JINDOU_DEMO}/login`);
  await page.getByLabel('Your name').fill('ann');
  await failsWith('needs a node without “profile: closed”');
  say('held: the login names the settings that it needs');

  await ask('kill');
  await failsWith('The API cannot be reached');
  say('held: a node that is down gets another error');
});

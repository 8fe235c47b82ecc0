// Addresses of v2 whose work is done elsewhere.

import { at } from '../router';
import { Page } from '../ui/parts';
import { t } from '../words';

export const LogsPage = () => (
  <Page title={t('Server logs')}>
    <div class="flow prose">
      <p>{t('Logs are not available in the manager. Nodes write them to standard output and to logger.dir.')}</p>
      <p><a href={at('/')}>{t('Recent warnings and errors')}</a></p>
    </div>
  </Page>
);

export const NothingPage = () => (
  <Page title={t('Page not found')}>
    <div class="flow prose"><p><a href={at('/')}>{t('Overview')}</a></p></div>
  </Page>
);

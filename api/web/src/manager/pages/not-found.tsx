// The page for an unknown address.

import { at } from '../router';
import { Page } from '../ui/parts';
import { t } from '../words';

export const NothingPage = () => (
  <Page title={t('Page not found')}>
    <div class="flow prose"><p><a href={at('/')}>{t('Overview')}</a></p></div>
  </Page>
);

// The manager of port 5300: pages for operators, fed by the routes that the node has there.

import { render } from 'preact';
import { language } from '../shared/language';
import './app.css';
import { login } from './api';
import { linkLogin } from './link';
import { LoginPage } from './pages/login';
import { at, go, path } from './router';
import { Shell } from './shell';

const LOGIN = '/login';

function App() {
  if (linkLogin.value === 'pending') return null;
  if (!login.value || linkLogin.value) return <LoginPage />;
  // Bookmarks of the log-in lead on.
  if (path.value === LOGIN) go(at('/'), true);
  return <Shell />;
}

document.documentElement.lang = language;
const body = document.getElementById('app');
if (body) render(<App />, body);
